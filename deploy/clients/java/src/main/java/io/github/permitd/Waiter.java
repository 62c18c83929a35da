package io.github.permitd;

import com.google.gson.JsonObject;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/**
 * An acquire or a consume, until its result or its confirmed cancel. After its construction it belongs to the event
 * loop.
 */
final class Waiter<R> {
    private static final long ANSWER_TIMEOUT_MS = 15_000; // after the wait
    private static final long MISSING_ROUTE_MS = 30_000; // A proxy's 404 is retried for so long, if the URL has worked.
    private static final long CANCEL_MS = 86_400_000; // for which a cancel is retried,
    private static final int MAX_BACKLOG = 1000; // while there are fewer waiters
    private static final int FRONT = 10; // so many requests are at the front of a queue
    // A new leader keeps a place for 4 s.
    private static final double PATIENCE_MS = 2500;

    final CompletableFuture<R> result = new CompletableFuture<>();

    private final Channel channel;
    private final Class<R> type; // Lease or Consumed
    private final boolean consumes;
    private final Call call;
    private final double began = Clock.now();
    private final String semaphore;
    private final Request request;
    private final Map<String, Object> fields;
    private CompletableFuture<Void> notified = CompletableFuture.completedFuture(null);
    private double deadline;
    private double retryAt = Clock.NEVER;
    private String ref; // of the last attempt; null if no server can have anything of the request
    private Grant grant; // until it is delivered
    private boolean sent; // over this connection, and without a final answer
    private boolean queued; // the server has confirmed that it has the request
    private double dropAt = Clock.NEVER; // when to give up the cancel
    private long ahead; // requests before it, while it is queued
    private int failures; // how many servers in a row have just failed it
    private PermitdException lastError;

    Waiter(Channel channel, Class<R> type, String semaphore, Request request) {
        this.channel = channel;
        this.type = type;
        this.semaphore = semaphore;
        this.request = request;
        consumes = type == Consumed.class;
        fields = request.message(semaphore);
        deadline = began + request.waitOf(consumes).toMillis();
        call = new Call(
                (String) fields.getOrDefault("key", ""),
                !consumes || deadline > began); // servers remember each key for a minute
        if (!call.key.isEmpty()) {
            fields.put("key", call.key);
        }
        if (consumes) {
            fields.remove("grace");
        }
    }

    boolean isWithdrawn() {
        return dropAt != Clock.NEVER;
    }

    boolean isAtFront() {
        return queued && ahead < FRONT;
    }

    /** Returns how long a new server may take to welcome the client, or to answer this request. */
    double patience() {
        return !isWithdrawn() && fields.containsKey("place") ? PATIENCE_MS : 0;
    }

    void send() {
        retryAt = Clock.NEVER;
        if (!channel.connection.isOpen()) {
            return;
        }
        if (isWithdrawn()) {
            channel.cancel(ref, call, this::cancelAnswered);
        } else {
            sent = true;
            channel.window.whenRoom(this::ask);
        }
    }

    private void cancelAnswered(Message answer) {
        if (Channel.FAILOVER_KINDS.contains(answer.text("kind"))) {
            retryAt = Clock.now() + Channel.RETRY_MS;
        } else { // also after a refusal: repeating the cancel would add to an overload
            channel.waiters.remove(this);
        }
    }

    private void ask() {
        if (result.isDone()) {
            return;
        }
        if (consumes && !channel.features.contains("consume")) {
            fail(new PermitdException("upgrade_required", "consume needs permitd 0.4 or newer: upgrade the server"));
            return;
        }
        Map<String, Object> message = new HashMap<>(fields);
        long wait = request.waitOf(consumes).toMillis()
                - (long) (Clock.now() - began); // without an extension by revoking_ms
        message.put("wait", Math.max(wait, request.waitOf(consumes).isZero() ? 0 : 1) + "ms");
        if (!channel.features.contains("budgets")) {
            message.remove("cost");
        }
        message.putAll(call.nextAttempt(channel.features));
        ref = channel.send(consumes ? "consume" : "acquire", message, patience(), this::answered);
        channel.window.sent(ref);
    }

    private void answered(Message answer) {
        queued = answer.is("waiting");
        sent = queued;
        if (answer.has("place")) {
            fields.put("place", answer.text("place"));
        }
        if (answer.is("waiting")) {
            ahead = answer.number("ahead");
            failures = 0;
            lastError = null;
            if (answer.has("revoking_ms")) {
                deadline = Math.max(deadline, Clock.now() + answer.number("revoking_ms"));
            }
            notifyListener(new Waiting(answer, null));
            return;
        }
        if (answer.is("granted")) {
            granted(answer);
            return;
        }
        if (answer.is("consumed") || answer.text("kind").equals("no_permit") || !call.wasRepeated()) {
            ref = null; // after any other refusal, an earlier attempt may have been granted, or may still arrive
        }
        if (answer.is("consumed")) {
            result.complete(type.cast(new Consumed(
                    answer.numbers("cost"),
                    Balance.of(answer),
                    answer.text("repeated").equals("true"))));
            channel.waiters.remove(this);
        } else if (answer.text("field").equals("place") && fields.remove("place") != null) {
            send();
        } else if (answer.number("status") == 503 || answer.text("kind").equals("too_many_requests")) {
            if (failures == 0) {
                Futures.warn("acquiring " + semaphore + ": " + answer.text("detail"));
            }
            retryAt = Clock.now() + Channel.RETRY_MS;
            failures++;
            attemptFailed(new PermitdException(answer));
        } else {
            fail(new PermitdException(answer));
        }
    }

    private void granted(Message answer) {
        Grant given = new Grant(channel, answer, (String) fields.get("grace"), call, request.leaseTimeMillis());
        Lease lease = new Lease(given, answer, semaphore); // if this throws, the request can still be cancelled
        grant = given;
        Grant sameKey = channel.grants.put(grant.id, grant);
        if (sameKey != null) {
            sameKey.lose("moved", "another request has the same key");
        }
        if (grant.until - Clock.now() > Math.min(answer.number("validity_ms"), Grant.GRACE_MS) / 2.0) {
            deliver(lease);
        } else {
            channel.afterFreshPong(() -> deliver(lease)); // the grant was read late, or the clocks need comparing
        }
    }

    private void deliver(Lease lease) {
        if (grant == null) {
            return;
        }
        if (Clock.now() >= grant.until) {
            grant.lose("expired", "no renewal arrived in time; raise Request.ttl to outlast longer outages");
        }
        if (grant.lost.isDone()) {
            result.completeExceptionally(grant.lost.join());
        } else if (result.complete(type.cast(lease))) {
            grant.deliver();
            grant = null;
            ref = null;
        }
        withdraw();
    }

    void connectionFailed(PermitdException error, boolean wasOpen) {
        // A broken connection, or a dial with a short timeout, says nothing about its server.
        if (error.status() == 0 && (wasOpen || channel.connection.wasCutShort())) {
            failures = 0;
        } else {
            failures = channel.connection.tookLong() ? 1 : failures + 1;
        }
        attemptFailed(error);
    }

    private void attemptFailed(PermitdException error) {
        if (grant != null) {
            grant.finish(false); // asking again with the key returns it
            grant = null;
        }
        sent = false;
        queued = false;
        lastError = error;
        if (!isWithdrawn()) {
            notifyListener(new Waiting(new Message(new JsonObject()), error));
        }
    }

    void tick(double now) {
        boolean triedAll =
                !sent && grant == null && failures >= channel.serverCount && !channel.connection.isRestarting(began);
        double routeDeadline = Math.max(channel.connection.routeMissingSince, began) + MISSING_ROUTE_MS;
        if (now >= dropAt) {
            channel.waiters.remove(this);
        } else if (!isWithdrawn() && now >= deadline && triedAll) {
            fail(lastError);
        } else if (!isWithdrawn() && now >= Math.min(deadline + ANSWER_TIMEOUT_MS, routeDeadline)) {
            fail(unanswered());
        } else if (now >= retryAt) {
            send();
        }
    }

    void timeOut() {
        if (queued && channel.isResponsive()) {
            fail(new PermitdException(
                    "no_permit",
                    "no permit of " + semaphore + " within the timeout; raise Request.timeout to wait longer"));
        } else {
            fail(
                    lastError != null && lastError.status() != 0
                            ? lastError
                            : unanswered()); // a refusal that was being retried is no outage
        }
    }

    private PermitdException unanswered() {
        if (channel.connection.routeMissingSince
                != Clock.NEVER) { // Nobody should fail open because a route was deleted.
            return channel.connection.lastError;
        }
        return new PermitdException(
                "timeout",
                "the server did not answer the request for " + semaphore + channel.connection.describeFailure()
                        + "; check that permitd runs, or raise Request.maxWait or Request.timeout");
    }

    void fail(PermitdException error) {
        result.completeExceptionally(error);
        withdraw();
    }

    /**
     * Gives up whatever a server may still have of this request. The cancel is repeated over later connections until it
     * is confirmed.
     */
    void withdraw() {
        if (isWithdrawn()) {
            return;
        }
        dropAt = Clock.now() + (channel.waiters.size() < MAX_BACKLOG ? CANCEL_MS : Channel.CLEANUP_MS);
        if (grant != null) { // no work has begun, so the cancel can undo it
            grant.finish(false);
            grant = null;
        }
        if (ref == null) {
            channel.waiters.remove(this);
        } else {
            send();
        }
    }

    private void notifyListener(Waiting waiting) {
        if (request.listener != null) {
            notified = notified.thenRunAsync(() -> request.listener.accept(waiting), Futures.POOL)
                    .exceptionally(error -> {
                        Futures.warn("onWaiting threw " + Futures.unwrap(error));
                        return null;
                    });
        }
    }
}
