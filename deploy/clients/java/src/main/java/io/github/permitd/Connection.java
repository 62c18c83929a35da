package io.github.permitd;

import java.io.IOException;
import java.net.http.WebSocket;
import java.nio.ByteBuffer;
import java.security.InvalidAlgorithmParameterException;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeoutException;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;

/** The WebSocket to one server at a time, with failover and backoff. It belongs to the event loop. */
final class Connection {
    static final double FIRST_CONNECT_MS = 2000; // while there are servers that were not tried
    static final double MAX_CONNECT_MS = 5000;
    private static final double COLD_CONNECT_MS =
            12_000; // loading the HTTP and TLS classes takes seconds in a throttled container
    private static final double STALE_FAILURE_MS =
            1000; // after an attempt that took so long, the servers that failed before may be back
    private static final double MIN_BACKOFF_MS = 50;
    private static final double MAX_BACKOFF_MS = 2000;
    private static final double RESTART_BACKOFF_MS = 100; // while a server restarts,
    private static final double MAX_DOWNTIME_MS = 60_000; // for so long
    private static final double PROBE_MS = 1000;
    private static final int MAX_MESSAGE_CHARS = 16 << 20;
    private static final int UNAUTHENTICATED = 4401;
    private static final Set<Integer> PLANNED =
            Set.of(1009, 1012, 1013, 4401, 4408, 4429); // close codes after which leases are kept
    private static final double RESTART_MS = 2000; // for a server that drains to be replaced
    private static final String LINES = "permitd.lines"; // the subprotocol with several messages in a frame
    private static final int MAX_FRAME_CHARS =
            4000; // of joined messages; from 4 KB, a frame counts against the user's quota of buffers
    // For a lease that cannot wait, the other servers are dialled this often during an attempt.
    private static final double HEDGE_MS = 500;
    private static final double HOLDER_DELAY_FACTOR =
            3; // A client that only holds leases stretches reconnect_after_ms by this.

    private static volatile boolean warm; // whether this JVM has had a connection

    Socket socket; // null between attempts
    PermitdException lastError;
    double outageAt;
    double routeMissingSince = Clock.NEVER; // Since then a proxy answers 404 at URLs that have worked.

    private final Channel channel;
    private final Servers servers;
    private String token; // of the latest attempt
    private final Set<Socket> parked = new HashSet<>(); // left but open, since closing them would release leases
    private double drainedAt = -Clock.NEVER;
    private long reconnectAfter; // as the server that restarts wishes
    // hedges has the dials beside the current attempt, each with the index of its server.
    private final Map<Socket, Integer> hedges = new HashMap<>();
    private double hedgeAt = Clock.NEVER;
    private double holdersDialAt =
            -Clock.NEVER; // After a shutdown, a client that only holds leases does not dial earlier.
    private int index;
    private int failures; // in a row
    private int permanentFailures; // in a row
    private double dialedAt;
    private double dialTimeout;
    private double retryAt;
    private double probeAt;

    Connection(Channel channel, Servers servers) {
        this.channel = channel;
        this.servers = servers;
    }

    boolean isOpen() {
        return socket != null && socket.openedAt != Clock.NEVER;
    }

    boolean isDialing() {
        return socket != null && !isOpen();
    }

    String describeFailure() {
        return isOpen() || lastError == null ? "" : "; " + lastError.getMessage();
    }

    boolean hasTriedAll() {
        return !isOpen() && failures > servers.list.size();
    }

    /** Whether a server has just announced its end, so that a call which began then should not fail yet. */
    boolean isRestarting(double began) {
        return Clock.now() < Math.min(drainedAt, began) + RESTART_MS;
    }

    /** Whether the last attempt outdates the failures before it. */
    boolean tookLong() {
        return Clock.now() - dialedAt >= STALE_FAILURE_MS;
    }

    /** Whether the last attempt to connect was slow, and did not get the full time. */
    boolean wasCutShort() {
        return tookLong() && dialTimeout < MAX_CONNECT_MS;
    }

    /** What the tasks already queued on the loop send shares a frame with it. */
    void send(String text) {
        socket.outbox.add(text);
        if (!socket.writing) {
            socket.writing = true;
            channel.execute(socket::write);
        }
    }

    void tick(double now) {
        boolean othersGoFirst = now < holdersDialAt && channel.onlyHolds();
        if (socket == null && now >= retryAt && !othersGoFirst) {
            connect();
        } else if (isDialing() && now >= dialedAt + dialTimeout) {
            fail(new TimeoutException("no answer while connecting"));
        } else if (now >= hedgeAt) {
            hedge();
        }
    }

    private void connect() {
        dialedAt = Clock.now();
        dialTimeout = warm ? MAX_CONNECT_MS : COLD_CONNECT_MS;
        if (failures < servers.list.size() - 1) {
            dialTimeout = Math.max(FIRST_CONNECT_MS, channel.patience(dialedAt));
        }
        double needed = Math.max(dialTimeout, Grant.FAILOVER_MS);
        if (channel.grants.values().stream()
                .anyMatch(grant -> !grant.isReleasing() && grant.patience(dialedAt) < needed)) {
            hedgeAt = dialedAt + HEDGE_MS;
        }
        socket = new Socket();
        token = servers.token.current();
        dial(servers.list.get(index), socket);
    }

    /** Dials the other servers too. The first welcome wins. */
    private void hedge() {
        hedgeAt = Clock.now() + HEDGE_MS;
        for (int other = 0; other < servers.list.size(); other++) {
            if (other != index && !hedges.containsValue(other)) {
                Socket attempt = new Socket();
                hedges.put(attempt, other);
                dial(servers.list.get(other), attempt);
            }
        }
    }

    private void stopHedging() {
        hedgeAt = Clock.NEVER;
        parked.addAll(hedges.keySet());
        hedges.clear();
    }

    private void dial(Servers.Server server, Socket attempt) {
        WebSocket.Builder builder = servers.http()
                .newWebSocketBuilder()
                .subprotocols(LINES, Servers.subprotocols(token))
                .connectTimeout(Duration.ofMillis((long) dialTimeout));
        servers.headers(server, token).forEach(builder::header);
        servers.guard.open(builder, server.url() + "/v1/ws", attempt).exceptionally(error -> {
            attempt.onError(null, error);
            return null;
        });
    }

    void drop() {
        stopHedging();
        if (socket != null) {
            parked.add(socket);
            socket = null;
        }
        closeParked();
    }

    void closeParked() {
        for (Socket left : List.copyOf(parked)) {
            if (left.dependents().isEmpty()) {
                parked.remove(left);
                left.upgraded.thenAcceptAsync(WebSocket::abort, Futures.POOL);
            }
        }
    }

    /**
     * The JDK may miss the end of a connection that directly follows a message. Where that ends leases, a failed write
     * must show it.
     */
    void probe(double now) {
        if (now >= probeAt) {
            probeAt = now + PROBE_MS;
            Stream.concat(parked.stream(), Stream.ofNullable(socket))
                    .filter(each -> !each.dependents().isEmpty())
                    .forEach(Socket::probe);
        }
    }

    /**
     * Returns whether an error of this kind refuses a token that has been replaced in its file, so that the next
     * connection may work.
     */
    boolean hasOldToken(String kind) {
        return kind.equals("unauthenticated") && !servers.token.current().equals(token);
    }

    void fail(Throwable cause) {
        if (socket == null) {
            return;
        }
        boolean wasOpen = isOpen();
        int count = servers.list.size();
        lastError = PermitdException.from(servers.list.get(index).url(), cause);
        if (hasOldToken(lastError.kind())) {
            lastError = PermitdException.from(
                    servers.list.get(index).url(), new IOException("the token was replaced in its file"));
        }
        // A welcome alone does not end the backoff: servers without a leader send one, too.
        if (socket.served || Clock.now() - socket.openedAt > MAX_BACKOFF_MS) {
            failures = 0;
            outageAt = Clock.now();
        }
        if (lastError.kind().equals("draining")) {
            drainedAt = Clock.now();
        }
        failures++;
        permanentFailures = lastError.isRejection() || isPermanent(cause) ? permanentFailures + 1 : 0;
        boolean permanent = permanentFailures >= count || lastError.kind().equals("unauthenticated");
        if (permanent
                && lastError.isMissingRoute()
                && servers.routed) { // The route may come back, so each waiter ends its own wait.
            routeMissingSince = Math.min(routeMissingSince, Clock.now());
            permanent = false;
        } else {
            routeMissingSince = Clock.NEVER;
        }
        if (failures <= count && (!permanent || !channel.grants.isEmpty())) {
            Futures.warn("connection failed, retrying: " + lastError.detail());
        }
        double backoff = Math.min(MAX_BACKOFF_MS, Math.max(MIN_BACKOFF_MS, (Clock.now() - outageAt) / 10));
        if (reconnectAfter > 0 && Clock.now() < drainedAt + MAX_DOWNTIME_MS) {
            backoff = Math.max(Math.min(backoff, RESTART_BACKOFF_MS), reconnectAfter);
        }
        backoff *= ThreadLocalRandom.current().nextDouble(0.5, 1.5);
        retryAt = Clock.now() + (failures % count == 0 ? Math.min(backoff, channel.shortestValidity() / 8) : 0);
        index = (index + 1) % count;
        drop();
        channel.failed(lastError, wasOpen, permanent);
    }

    private static boolean isPermanent(Throwable error) {
        // The JDK has no exception type for a peer that does not speak TLS. A handshake that is merely cut off is worth
        // a retry.
        boolean noTls = error instanceof SSLException
                && String.valueOf(error.getMessage()).toLowerCase(Locale.ROOT).contains("unrecognized ");
        boolean untrusted = error instanceof CertificateException
                || error instanceof InvalidAlgorithmParameterException; // an empty trust store
        return noTls || untrusted || error.getCause() != null && isPermanent(error.getCause());
    }

    private void receive(Message message) {
        if (message.is("welcome")) {
            warm = true;
            servers.routed = true;
            routeMissingSince = Clock.NEVER;
            reconnectAfter = 0;
            holdersDialAt = -Clock.NEVER;
            stopHedging();
            socket.openedAt = Clock.now();
            channel.opened(message);
        } else if (message.is("draining")) {
            reconnectAfter = message.number("reconnect_after_ms");
            holdersDialAt =
                    Clock.now() + Math.min(HOLDER_DELAY_FACTOR * reconnectAfter, channel.shortestValidity() / 3);
            fail(new PermitdException(
                    "draining", "the server is restarting")); // the close may be reported a second later
        } else {
            Socket from = socket;
            channel.receive(message);
            from.served |= message.is("granted") || message.is("consumed");
        }
    }

    /** One attempt. The JDK calls it on other threads; it passes events to the loop. */
    final class Socket implements WebSocket.Listener {
        final CompletableFuture<WebSocket> upgraded = new CompletableFuture<>();
        final Queue<String> outbox = new ArrayDeque<>();
        boolean writing;
        boolean served;
        volatile boolean planned; // the server ends the connection on purpose
        double openedAt = Clock.NEVER;
        private final StringBuilder partial = new StringBuilder();

        List<Grant> dependents() {
            return channel.grants.values().stream()
                    .filter(grant -> grant.dependsOn(this))
                    .toList();
        }

        /**
         * The JDK allows one send at a time. A failed send is left to the reader, which may have a close code, or to
         * the next ping.
         */
        private void write() {
            writing = socket == this && !outbox.isEmpty();
            if (!writing) {
                return;
            }
            WebSocket webSocket = upgraded.join();
            StringBuilder frame = new StringBuilder(outbox.remove());
            while (!outbox.isEmpty()
                    && webSocket.getSubprotocol().equals(LINES)
                    && frame.length() + outbox.peek().length() < MAX_FRAME_CHARS) {
                frame.append('\n').append(outbox.remove());
            }
            webSocket.sendText(frame, true).thenRun(() -> channel.execute(this::write));
        }

        private void probe() {
            upgraded.thenCompose(webSocket -> webSocket.sendPing(ByteBuffer.allocate(0)))
                    .whenComplete((webSocket, error) -> {
                        if (Futures.unwrap(error) instanceof IOException broken
                                && !upgraded.join().isInputClosed()) {
                            onError(null, broken);
                        }
                    });
        }

        private void read(Message message) {
            if (message.is("draining")) {
                planned = true;
            }
            if (hedges.containsKey(this)) {
                parked.add(socket);
                socket = this;
                index = hedges.remove(this);
            }
            if (socket == this) {
                receive(message);
            }
        }

        @Override
        public void onOpen(WebSocket webSocket) {
            upgraded.complete(webSocket);
            webSocket.request(Long.MAX_VALUE);
        }

        @Override
        public CompletionStage<?> onText(WebSocket webSocket, CharSequence part, boolean last) {
            if (partial.append(part).length() > MAX_MESSAGE_CHARS) {
                onError(webSocket, new IOException("a message from the server is too large"));
                webSocket.abort();
            } else if (last) {
                // Parsed on this thread, since all callers wait for the loop. The future takes an error there.
                var parsed = CompletableFuture.completedFuture(partial.toString())
                        .thenApply(text -> text.lines().map(Message::parse).toList());
                partial.setLength(0);
                channel.execute(() -> parsed.join().forEach(this::read));
            }
            return null;
        }

        @Override
        public CompletionStage<?> onClose(WebSocket webSocket, int code, String reason) {
            if (PLANNED.contains(code)) {
                planned = true;
            }
            onError(
                    webSocket,
                    code == UNAUTHENTICATED
                            ? new PermitdException(
                                    "unauthenticated",
                                    "the token is missing, unknown or revoked; pass a valid one to Builder.token")
                            : new IOException(("the connection ended with code " + code + " " + reason).strip()));
            return null;
        }

        @Override
        public void onError(WebSocket webSocket, Throwable error) {
            channel.execute(() -> {
                if (hedges.remove(this) != null) {
                    parked.add(this);
                }
                if (!planned) {
                    dependents()
                            .forEach(grant -> grant.lose(
                                    "disconnected", "the connection broke, and the lease has releaseOnDisconnect"));
                }
                if (socket == this) {
                    fail(error);
                }
            });
        }
    }
}
