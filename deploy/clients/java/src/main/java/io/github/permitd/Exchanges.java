package io.github.permitd;

import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;

/**
 * Sends requests over the open connection, and matches the responses to them. It belongs to the event loop.
 *
 * <p>Each request has an id, its ref, which the responses repeat. Any response but "waiting" is final. If the
 * connection fails first, the request's handler is never called, and its sender must ask again over the next
 * connection.
 */
final class Exchanges {
    private static final Set<String> RESPONSE_TYPES =
            Set.of("waiting", "granted", "consumed", "refused", "error", "released", "cancelled", "pong");

    private static final String MARKER_REF = "marker";

    /** The ping with which the {@link Window} learns how far the server has read. */
    static final String MARKER = Message.encode(Map.of("type", "ping", "ref", MARKER_REF));

    /**
     * A request without a final response.
     *
     * @param number what the {@link Window} calls an acquire or a consume, or 0 for other requests
     * @param patience how long the request may take before the server is pinged
     */
    private record Pending(String type, long number, double sentAt, double patience, Consumer<Message> handler) {}

    private final Clock clock;
    private final Consumer<String> writer;
    private final Map<String, Pending> pendingByRef = new HashMap<>();
    private final Window window;
    private long lastRef;

    Exchanges(Clock clock, Consumer<String> writer) {
        this.clock = clock;
        this.writer = writer;
        window = new Window(clock, () -> writer.accept(MARKER));
    }

    Window window() {
        return window;
    }

    /** Sends a request whose response is due immediately. */
    void send(String type, Map<String, Object> fields, Consumer<Message> handler) {
        send(type, fields, 0, handler);
    }

    /** Sends a request whose response may take the duration patience, and returns its ref. */
    String send(String type, Map<String, Object> fields, double patience, Consumer<Message> handler) {
        String ref = nextRef();
        long number = type.equals("acquire") || type.equals("consume") ? window.countRequest() : 0;
        write(ref, fields, new Pending(type, number, clock.now(), patience, handler));
        return ref;
    }

    /**
     * Releases a whole lease. Two calls with one key share a lease, so the ref tells the server whose release this is.
     *
     * @param holderRef the ref of the call's latest acquire or attach
     */
    void release(String holderRef, Map<String, Object> fields, Consumer<Message> handler) {
        String ref = "-" + holderRef;
        if (pendingByRef.containsKey(ref)) {
            // An earlier release of this lease is unanswered, and its response must still reach its own handler.
            ref = nextRef();
        }
        write(ref, fields, new Pending("release", 0, clock.now(), 0, handler));
    }

    /** Cancels the request with this ref, whose own responses are ignored from now on. */
    void cancel(String ref, Map<String, Object> fields, Consumer<Message> handler) {
        pendingByRef.remove(ref);
        Map<String, Object> message = new HashMap<>(fields);
        message.put("of", ref);
        send("cancel", message, handler);
    }

    private String nextRef() {
        return Long.toString(++lastRef);
    }

    private void write(String ref, Map<String, Object> fields, Pending request) {
        // The server decodes an acquire, a release or a consume twice unless the message begins with its type.
        Map<String, Object> message = new LinkedHashMap<>();
        message.put("type", request.type());
        message.put("ref", ref);
        message.putAll(fields);
        pendingByRef.put(ref, request);
        writer.accept(Message.encode(message));
    }

    /** Returns whether a message is the pong of the window's marker, which is no pending request. */
    static boolean answersMarker(Message message) {
        return message.is("pong") && message.text("ref").equals(MARKER_REF);
    }

    /** Returns whether a message responds to a pending request. The next two methods need such a message. */
    boolean expects(Message message) {
        return pendingByRef.containsKey(message.text("ref")) && RESPONSE_TYPES.contains(message.type());
    }

    double requestSentAt(Message response) {
        return pendingByRef.get(response.text("ref")).sentAt();
    }

    /** Passes a response to the handler of its request. */
    void dispatch(Message response) {
        String ref = response.text("ref");
        Pending request = pendingByRef.remove(ref);
        if (response.is("waiting")) {
            pendingByRef.put(
                    ref, new Pending(request.type(), request.number(), request.sentAt(), 0, request.handler()));
        }
        request.handler().accept(response);
        window.readUpTo(request.number());
    }

    /** Returns whether a request other than a ping was sent at this time or later, and has outlasted its patience. */
    boolean hasCallSince(double time) {
        double now = clock.now();
        return pendingByRef.values().stream()
                .filter(request -> now >= request.sentAt() + request.patience())
                .anyMatch(request -> request.sentAt() >= time && !request.type().equals("ping"));
    }

    boolean hasCancel() {
        return pendingByRef.values().stream().anyMatch(request -> request.type().equals("cancel"));
    }

    /** Forgets all requests at the end of a connection. */
    void clear() {
        pendingByRef.clear();
        window.clear();
    }
}
