package io.github.permitd;

import com.google.gson.JsonElement;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.Consumer;
import java.util.stream.DoubleStream;

/**
 * The lease channel, as deploy/clients/PROTOCOL.md describes it. One thread, the event loop, owns the state of this
 * class, Connection, Waiter and Grant. Other threads enter through submit, close and execute. The program's code never
 * runs on the loop.
 */
final class Channel {
    static final long RELEASE_TIMEOUT_MS = 5000;
    static final long RETRY_MS = 1000;
    static final long CLEANUP_MS = Grant.GRACE_MS; // at least, for which a cancel or a late release is retried
    static final Set<String> FAILOVER_KINDS =
            Set.of("no_leader", "quorum_unavailable", "draining", "too_many_connections");
    private static final long TICK_MS = 50;
    private static final long PAUSE_MS = 1000; // a longer gap between ticks means that the JVM was paused
    private static final long CATCH_UP_MS = 250; // then messages are read for this long before anything times out
    private static final long PING_MS = 5000;
    private static final long PROBE_MS = 400; // of silence while a call is outstanding
    private static final long PROBE_FRONT_MS =
            1000; // of silence while a request is at the front of a queue and there is another server
    private static final long MIN_SILENCE_MS = 1000; // after a ping
    private static final long MAX_SILENCE_MS = 7000;
    private static final int MAX_WARNINGS = 100; // distinct ones that are logged
    private static final long IDLE_MS = 60_000;
    private static final Set<String> ANSWERS =
            Set.of("waiting", "granted", "consumed", "refused", "error", "released", "cancelled", "pong");

    private record Pending(String type, double sent, double patience, Consumer<Message> handler) {}

    final Clock clock = new Clock();
    final Set<Waiter<?>> waiters = new LinkedHashSet<>();
    final Map<String, Grant> grants = new HashMap<>(); // by id
    final SendWindow window = new SendWindow();
    final Connection connection;
    final int serverCount;
    List<String> features = List.of();

    private final ScheduledThreadPoolExecutor loop = new ScheduledThreadPoolExecutor(1, Futures::daemon);
    private final Map<String, Pending> pending = new HashMap<>(); // by ref
    private final List<Runnable> awaitingPing = new ArrayList<>();
    private final CompletableFuture<Void> closed = new CompletableFuture<>();
    private final Set<String> warned = ConcurrentHashMap.newKeySet();
    private ScheduledFuture<?> ticker; // null while idle
    private long lastRef;
    private boolean pinging;
    private boolean catchingUp;
    private double pingedAt;
    private double silence; // counted in ticks, since a pause of this process is not the fault of the server
    private double roundTrip;
    private double tickedAt;
    private double resumedAt;
    private double busyAt;
    private double closeBy = Clock.NEVER;

    Channel(Servers servers) {
        connection = new Connection(this, servers);
        serverCount = servers.list.size();
        loop.setRemoveOnCancelPolicy(true);
        loop.setKeepAliveTime(1, TimeUnit.SECONDS);
        loop.allowCoreThreadTimeOut(true); // so it needs no shutdown, and a late call is never rejected
    }

    void execute(Runnable task) {
        loop.execute(() -> guard(task));
    }

    /**
     * Fails the callers after whatever the executor would swallow, such as a NoSuchMethodError. Leases go on over
     * another connection.
     */
    private void guard(Runnable task) {
        try {
            task.run();
        } catch (RuntimeException | Error cause) {
            PermitdException error = PermitdException.internal(Futures.unwrap(cause));
            waiters.forEach(waiter -> waiter.result.completeExceptionally(error));
            connection.fail(error);
            List.copyOf(waiters).forEach(Waiter::withdraw);
        }
    }

    /** The future completes on the event loop. Cancelling it ends the request. */
    <R> CompletableFuture<R> submit(Class<R> type, String semaphore, Request request) {
        Waiter<R> waiter = new Waiter<>(this, type, semaphore, request);
        execute(() -> {
            if (closeBy != Clock.NEVER) {
                waiter.fail(PermitdException.closed());
                return;
            }
            waiters.add(waiter);
            busyAt = Clock.now();
            startTicking();
            waiter.send();
        });
        waiter.result.whenComplete((lease, error) -> {
            if (waiter.result.isCancelled()) {
                execute(waiter::withdraw);
            }
        });
        request.callTimeout().map(TimeUnit.NANOSECONDS::convert).ifPresent(nanos -> {
            ScheduledFuture<?> timer = loop.schedule(() -> guard(waiter::timeOut), nanos, TimeUnit.NANOSECONDS);
            waiter.result.whenComplete((value, error) -> timer.cancel(false));
        });
        return waiter.result;
    }

    CompletableFuture<Void> close() {
        execute(() -> {
            closeBy = Math.min(closeBy, Clock.now() + RELEASE_TIMEOUT_MS);
            List.copyOf(waiters).forEach(waiter -> waiter.fail(PermitdException.closed()));
            for (Grant grant : grants.values()) {
                if (!grant.isOver()) {
                    grant.lost.complete(new LeaseLostException("released", "the client was closed"));
                }
                grant.release();
            }
            startTicking();
        });
        return closed;
    }

    /** Sends a request on the open connection and returns its ref. The handler is dropped if the connection fails. */
    String send(String type, Map<String, Object> fields, Consumer<Message> handler) {
        return send(type, fields, 0, handler);
    }

    /** For patience milliseconds, the lack of an answer is no reason to probe the server or to leave it. */
    String send(String type, Map<String, Object> fields, double patience, Consumer<Message> handler) {
        return sendAs(Long.toString(++lastRef), type, fields, patience, handler);
    }

    /**
     * Releases a whole lease. The ref tells the server whose release it is, since two calls with one key share a lease.
     */
    void release(String holderRef, Map<String, Object> fields, Consumer<Message> handler) {
        String ref = "-" + holderRef;
        sendAs(pending.containsKey(ref) ? Long.toString(++lastRef) : ref, "release", fields, 0, handler);
    }

    private String sendAs(
            String ref, String type, Map<String, Object> fields, double patience, Consumer<Message> handler) {
        Map<String, Object> message = new HashMap<>(fields);
        message.put("type", type);
        message.put("ref", ref);
        pending.put(ref, new Pending(type, Clock.now(), patience, handler));
        connection.send(Message.encode(message));
        return ref;
    }

    /** Ends a request, whose own answer is ignored from now on. */
    void cancel(String ref, Call call, Consumer<Message> handler) {
        pending.remove(ref);
        Map<String, Object> fields = new HashMap<>(call.cancelFields(features));
        fields.put("of", ref);
        send("cancel", fields, handler);
        window.settled(ref);
    }

    void opened(Message welcome) {
        features = welcome.list("features", JsonElement::getAsString);
        awaitingPing.clear();
        ping();
        grants.values().forEach(Grant::reconnected);
        List.copyOf(waiters).forEach(Waiter::send);
    }

    void failed(PermitdException error, boolean wasOpen, boolean permanent) {
        pending.clear();
        window.clear();
        for (Waiter<?> waiter : List.copyOf(waiters)) {
            waiter.connectionFailed(error, wasOpen);
            if (permanent) {
                waiter.fail(error);
                waiters.remove(waiter);
            } else {
                waiter.tick(Clock.now());
            }
        }
    }

    /** Logs a warning unless this client has logged it before. Any thread may call it. */
    void warnOnce(String warning) {
        if (warned.size() < MAX_WARNINGS && warned.add(warning)) {
            Futures.warn(warning);
        }
    }

    void receive(Message message) {
        silence = 0;
        message.list("warnings", JsonElement::getAsString).forEach(this::warnOnce);
        if (message.has("clock_ms") && clock.isInFuture(message.number("clock_ms"))) {
            clock.jumped = true;
            pingOnce();
        }
        Pending request = pending.get(message.text("ref"));
        if (request != null && ANSWERS.contains(message.type())) {
            answer(request, message);
        } else if (!message.has("ref") && grants.containsKey(message.text("id"))) {
            grants.get(message.text("id")).receive(message);
        }
    }

    private void answer(Pending request, Message message) {
        String kind = message.text("kind");
        if (kind.equals("draining")
                || serverCount > 1 && FAILOVER_KINDS.contains(kind)
                || connection.hasOldToken(kind)) {
            connection.fail(new PermitdException(message));
            return;
        }
        if (message.is("waiting")) {
            pending.put(message.text("ref"), new Pending(request.type(), request.sent(), 0, request.handler()));
        } else {
            pending.remove(message.text("ref"));
        }
        if (message.is("granted") || message.is("pong") && message.has("clock_ms")) {
            clock.learn(message.number("clock_ms"), request.sent());
            if (clock.jumped && message.is("pong")) {
                clock.jumped = false;
                grants.values().forEach(Grant::clockJumped);
            } else if (clock.jumped) {
                pingOnce(); // The request may have waited for minutes, so only a ping can measure the jump.
            }
        }
        if (message.is("pong")) {
            grants.values().forEach(grant -> grant.connectedAt(request.sent()));
        }
        request.handler().accept(message);
        window.settled(message.text("ref"));
    }

    /** Returns whether no call or release waits for a server. */
    boolean onlyHolds() {
        return waiters.isEmpty() && grants.values().stream().noneMatch(Grant::isReleasing);
    }

    /** Returns how long a new server may take to welcome the client. */
    double patience(double now) {
        DoubleStream ofGrants = grants.values().stream().mapToDouble(grant -> grant.patience(now));
        return DoubleStream.concat(ofGrants, waiters.stream().mapToDouble(Waiter::patience))
                .min()
                .orElse(0);
    }

    double shortestValidity() {
        return grants.values().stream().mapToDouble(grant -> grant.until).min().orElse(Clock.NEVER) - Clock.now();
    }

    /** Runs an action when a ping that is sent after this moment is answered, unless the connection fails first. */
    void afterFreshPong(Runnable action) {
        awaitingPing.add(action);
        pingOnce();
    }

    private void pingOnce() {
        if (!pinging) {
            ping();
        }
    }

    private void ping() {
        List<Runnable> actions = List.copyOf(awaitingPing);
        awaitingPing.clear();
        pinging = true;
        pingedAt = Clock.now();
        silence = 0;
        send("ping", Map.of(), pong -> {
            pinging = false;
            roundTrip = Clock.now() - pingedAt;
            actions.forEach(Runnable::run);
            if (!awaitingPing.isEmpty()) {
                ping();
            }
        });
    }

    boolean isResponsive() {
        return !pinging || Clock.now() - pingedAt <= MIN_SILENCE_MS;
    }

    void startTicking() {
        if (ticker == null) {
            connection.outageAt = Clock.now();
            tickedAt = Clock.now();
            ticker = loop.scheduleWithFixedDelay(() -> guard(this::tick), 0, TICK_MS, TimeUnit.MILLISECONDS);
        }
    }

    private void tick() {
        double now = Clock.now();
        silence += TICK_MS;
        boolean probe = silence >= PROBE_MS + 4 * roundTrip && hasCallSince(now - PING_MS)
                || silence >= PROBE_FRONT_MS + 4 * roundTrip
                        && serverCount > 1
                        && waiters.stream().anyMatch(Waiter::isAtFront);
        if (connection.isOpen() && !pinging && (probe || now - pingedAt >= PING_MS)) {
            ping();
        }
        if (now - tickedAt > PAUSE_MS && !catchingUp) {
            resumedAt = now;
            catchingUp = true;
        }
        tickedAt = now;
        if (catchingUp && now - resumedAt < CATCH_UP_MS) {
            return;
        }
        catchingUp = false;
        List.copyOf(grants.values()).forEach(grant -> grant.tick(now));
        List.copyOf(waiters).forEach(waiter -> waiter.tick(now));
        if (connection.isOpen() && isSilent(now)) {
            roundTrip = allowedSilence(); // if all servers are slow, moving on and on would make it worse
            connection.fail(new TimeoutException("the server stopped answering"));
        }
        window.tick();
        connection.closeParked();
        connection.probe(now);
        boolean busy = !waiters.isEmpty() || !grants.isEmpty();
        if (busy) {
            busyAt = now;
        }
        if (now >= closeBy || closeBy != Clock.NEVER && isDrained(busy)) {
            waiters.clear();
            List.copyOf(grants.values()).forEach(grant -> grant.finish(false));
            stop();
            closed.complete(null);
        } else if (busy || connection.isDialing()) { // A dial that outlasts its call serves the next call.
            connection.tick(now);
        } else if (!connection.isOpen() || now - busyAt > IDLE_MS) {
            stop();
        }
    }

    /** Whether close has nothing to wait for. Cancels and late releases do not hold it up in an outage. */
    private boolean isDrained(boolean busy) {
        return !busy && pending.isEmpty()
                || connection.hasTriedAll() && grants.values().stream().allMatch(Grant::isReleasingLate);
    }

    private boolean hasCallSince(double time) {
        double now = Clock.now();
        return pending.values().stream()
                .filter(request -> now >= request.sent() + request.patience())
                .anyMatch(request -> request.sent() >= time && !request.type().equals("ping"));
    }

    /** A cancel can overtake its stalled request over a new connection, even to the same server. */
    private double allowedSilence() {
        boolean cancelling = features.contains("calls")
                && pending.values().stream().anyMatch(request -> request.type().equals("cancel"));
        boolean mayMove = hasCallSince(0) && serverCount > 1;
        return cancelling || mayMove ? Math.min(MIN_SILENCE_MS + 4 * roundTrip, MAX_SILENCE_MS) : MAX_SILENCE_MS;
    }

    private boolean isSilent(double now) {
        return pinging && silence > allowedSilence()
                || serverCount > 1 && grants.values().stream().anyMatch(grant -> grant.isRenewalOverdue(now));
    }

    private void stop() {
        connection.drop();
        pending.clear();
        window.clear();
        ticker.cancel(false);
        ticker = null;
    }
}
