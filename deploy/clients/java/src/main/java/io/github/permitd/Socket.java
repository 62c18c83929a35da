package io.github.permitd;

import java.io.IOException;
import java.net.http.WebSocket;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;

/**
 * One WebSocket, from its dial to its end. It turns frames into messages, and messages into frames.
 *
 * <p>The JDK calls the methods of WebSocket.Listener on its own threads, and they pass their events to the event loop.
 * All other methods belong to that loop.
 */
final class Socket implements WebSocket.Listener {
    /** With this subprotocol, a frame may have several messages, one on each line. */
    static final String LINES_PROTOCOL = "permitd.lines";

    /** Messages are joined up to this size. From 4 KB, a frame counts against the user's quota of buffers. */
    private static final int MAX_JOINED_CHARS = 4000;

    private static final int MAX_RECEIVED_CHARS = 16 << 20;
    private static final int CLOSE_UNAUTHENTICATED = 4401;

    /** With these codes the server closes a connection on purpose, and keeps its leases. */
    private static final Set<Integer> PLANNED_CLOSE_CODES = Set.of(1009, 1012, 1013, CLOSE_UNAUTHENTICATED, 4408, 4429);

    /** Gets the events of a socket, on the event loop. */
    interface Owner {
        void received(Socket socket, Message message);

        /** Reports that the dial has failed or the connection has ended. It may be called more than once. */
        void ended(Socket socket, Throwable cause);
    }

    private final EventLoop loop;
    private final Owner owner;
    private final CompletableFuture<WebSocket> upgraded = new CompletableFuture<>();
    private final Queue<String> outbox = new ArrayDeque<>();
    private final StringBuilder partialFrame = new StringBuilder();
    private boolean writing;
    private double markerWrittenAt;
    private volatile boolean endIsPlanned;

    Socket(EventLoop loop, Owner owner) {
        this.loop = loop;
        this.owner = owner;
    }

    /** Queues a message. It shares a frame with those that the loop's other queued tasks send. */
    void send(String text) {
        outbox.add(text);
        if (!writing) {
            writing = true;
            loop.execute(this::writeFrame);
        }
    }

    /**
     * Writes one frame and then schedules itself, because the JDK allows one write at a time. It ignores a failed
     * write, so that the reader can still get the close code. Otherwise an unanswered ping ends the connection.
     */
    private void writeFrame() {
        writing = !outbox.isEmpty();
        if (!writing) {
            return;
        }
        WebSocket webSocket = upgraded.join();
        boolean mayJoin = webSocket.getSubprotocol().equals(LINES_PROTOCOL);
        StringBuilder frame = new StringBuilder(takeMessage());
        while (mayJoin && !outbox.isEmpty() && frame.length() + outbox.peek().length() < MAX_JOINED_CHARS) {
            frame.append('\n').append(takeMessage());
        }
        webSocket.sendText(frame, true).thenRun(() -> loop.execute(this::writeFrame));
    }

    private String takeMessage() {
        String text = outbox.remove();
        if (text.equals(Exchanges.MARKER)) {
            markerWrittenAt = loop.now();
        }
        return text;
    }

    /** Returns when the last marker left the outbox, where it may have waited for a busy event loop. */
    double markerWrittenAt() {
        return markerWrittenAt;
    }

    void discardUnsent() {
        outbox.clear();
    }

    /** Writes a ping frame. The JDK may miss an end that directly follows a message, but a failed write shows it. */
    void probe() {
        upgraded.thenCompose(webSocket -> webSocket.sendPing(ByteBuffer.allocate(0)))
                .whenComplete((webSocket, error) -> {
                    if (Futures.unwrap(error) instanceof IOException broken
                            && !upgraded.join().isInputClosed()) {
                        fail(broken);
                    }
                });
    }

    /** Closes the connection, now or as soon as the dial succeeds. */
    void close() {
        upgraded.thenAcceptAsync(WebSocket::abort, Futures.POOL);
    }

    /**
     * Returns whether the server ends the connection on purpose. It then keeps even leases with releaseOnDisconnect.
     */
    boolean isEndPlanned() {
        return endIsPlanned;
    }

    /** Reports the end to the owner. Any thread may call it. */
    void fail(Throwable cause) {
        loop.execute(() -> owner.ended(this, cause));
    }

    @Override
    public void onOpen(WebSocket webSocket) {
        upgraded.complete(webSocket);
        webSocket.request(Long.MAX_VALUE);
    }

    @Override
    public CompletionStage<?> onText(WebSocket webSocket, CharSequence part, boolean last) {
        partialFrame.append(part);
        if (partialFrame.length() > MAX_RECEIVED_CHARS) {
            fail(new IOException("a message from the server is too large"));
            webSocket.abort();
        } else if (last) {
            // Parsing on this thread relieves the loop. The future carries an error there, which then fails the calls.
            CompletableFuture<List<Message>> messages = CompletableFuture.completedFuture(partialFrame.toString())
                    .thenApply(frame -> frame.lines().map(Message::parse).toList());
            partialFrame.setLength(0);
            loop.execute(() -> messages.join().forEach(this::deliver));
        }
        return null;
    }

    private void deliver(Message message) {
        if (message.is("draining")) {
            endIsPlanned = true;
        }
        owner.received(this, message);
    }

    @Override
    public CompletionStage<?> onClose(WebSocket webSocket, int code, String reason) {
        if (PLANNED_CLOSE_CODES.contains(code)) {
            endIsPlanned = true;
        }
        if (code == CLOSE_UNAUTHENTICATED) {
            fail(new PermitdException(
                    "unauthenticated", "the token is missing, unknown or revoked; pass a valid one to Builder.token"));
        } else {
            fail(new IOException(("the connection ended with code " + code + " " + reason).strip()));
        }
        return null;
    }

    @Override
    public void onError(WebSocket webSocket, Throwable error) {
        fail(error);
    }
}
