package io.github.permitd;

import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;

/**
 * The protocol state of a lease. It belongs to the event loop, except for isOver, shrink, release, and the volatile and
 * final fields.
 */
final class Grant {
    static final long GRACE_MS = 600_000;
    static final String GRACE = GRACE_MS + "ms";
    static final String NO_GRACE = "0s";
    // A change of leader can make a healthy server this slow.
    static final double FAILOVER_MS = 3000;
    // A holder needs this long to get past a frozen server.
    private static final double RECONNECT_MS = 1500;
    private static final double MIN_RENEWAL_SLACK_MS = 500;

    /**
     * Where a lease is in its life. The state says what to send over each new connection.
     *
     * <pre>
     * State           Event                                               Next state      Method
     * VERIFYING       its waiter has compared the clocks                  HELD            deliver
     *                 it is lost, or its waiter gives up or asks again    ENDED           finish
     * HELD            it is renewed, revoked or partly released           HELD            receive, shrink
     *                 the program releases it                             RELEASING       release
     *                 its leaseTime is over                               RELEASING       tick
     *                 it expires or is lost                               ENDED           expire, lose
     * RELEASING       the release is answered, or the lease expires       ENDED           answered, expire
     * ENDED           the servers still need to hear of its release       RELEASING_LATE  releaseLate
     * RELEASING_LATE  the release is answered, or its deadline passes     ENDED           answered, expire
     * </pre>
     */
    private enum State {
        VERIFYING,
        HELD,
        RELEASING,
        RELEASING_LATE,
        ENDED
    }

    final String id;
    final double leaseTimeEnd;
    final CompletableFuture<LeaseLostException> lost = new CompletableFuture<>();
    volatile double until;
    volatile Map<String, Long> used = Map.of();
    volatile String backoff;
    // closing tells other threads of a release before the event loop has changed the state.
    volatile boolean closing;

    private final Channel channel;
    private final String secret;
    private final double ttl;
    private final String grace;
    private final Call call;
    private final Set<Connection.Socket> sockets = new HashSet<>(); // whose end may release the lease
    private final CompletableFuture<Void> outcome = new CompletableFuture<>(); // of the release
    private double releasedAt = Clock.NEVER;
    private double retryAt = Clock.NEVER;
    private double end; // on the leader's clock
    private String ref; // of the latest acquire or attach
    private double heardAt;
    private double sentAt;
    private State state = State.VERIFYING;
    // attached says that the present connection keeps the lease.
    private boolean attached;
    // renewable is false once the server has said that it renews the lease no more.
    private boolean renewable = true;
    // keep is the smallest number of permits that the program has asked to keep.
    private int keep = Integer.MAX_VALUE;
    // shrunk is incomplete while the server has yet to confirm keep.
    private CompletableFuture<Void> shrunk = CompletableFuture.completedFuture(null);

    Grant(Channel channel, Message granted, String grace, Call call, double leaseTime) {
        this.channel = channel;
        this.grace = grace;
        this.call = call;
        id = granted.requiredText("id");
        ref = granted.text("ref");
        leaseTimeEnd = Clock.now() + leaseTime;
        secret = granted.requiredText("lease");
        ttl = granted.number("ttl_ms") > 0 ? granted.number("ttl_ms") : Clock.NEVER;
        receive(granted);
    }

    void deliver() {
        state = State.HELD;
    }

    boolean isOver() {
        return closing || lost.isDone();
    }

    /** Gives back all but this many permits. The future completes when that is confirmed, or the lease has ended. */
    CompletableFuture<Void> shrink(int permits) {
        CompletableFuture<Void> done = new CompletableFuture<>();
        channel.execute(() -> {
            keep = Math.min(keep, permits);
            if (state == State.HELD) {
                if (shrunk.isDone()) {
                    shrunk = new CompletableFuture<>();
                }
                sendKeep();
            }
            shrunk.thenAccept(done::complete);
        });
        return done;
    }

    CompletableFuture<Void> release() {
        closing = true;
        double now = Clock.now();
        channel.execute(() -> {
            if (releasedAt != Clock.NEVER) {
                return;
            }
            releasedAt = now;
            if (now >= leaseTimeEnd) { // The program may be faster than the next tick.
                reportLeaseTimeOver();
            }
            if (state == State.ENDED) {
                releaseLate();
            } else {
                state = State.RELEASING;
                send();
            }
        });
        return outcome;
    }

    /** Releases a lease that is over, if the servers may still hold it or have yet to hear what it used. */
    private void releaseLate() {
        String reason = lost.isDone() ? lost.join().reason() : "expired";
        boolean outlivesTrust =
                ttl > GRACE_MS && call.hasPrivateKey(); // with the caller's key, another may have it by now
        boolean matters =
                reason.equals("disconnected") || (outlivesTrust || hasSettlement()) && !reason.equals("moved");
        if (matters && channel.grants.putIfAbsent(id, this) == null) {
            state = State.RELEASING_LATE;
            renewable = false;
            attached = false;
            until = Clock.now() + Math.max(Channel.CLEANUP_MS, ttl == Clock.NEVER ? 0 : ttl);
            channel.startTicking();
            send();
        }
    }

    private boolean hasSettlement() {
        return !used.isEmpty() || backoff != null;
    }

    boolean dependsOn(Connection.Socket socket) {
        return state == State.HELD && sockets.contains(socket);
    }

    private void noteSocket() {
        if (grace.equals(NO_GRACE)) {
            sockets.add(channel.connection.socket);
        }
    }

    void receive(Message message) {
        switch (message.type()) {
            case "granted", "renewed" -> extend(message);
            case "expiring" -> {
                renewable = false;
                extend(message);
            }
            case "revoked" -> {
                renewable = false;
                extend(message);
                until = Math.min(until, channel.clock.local(end));
                lost.complete(new LeaseLostException("revoked", message.text("detail")));
            }
            case "lost" -> {
                boolean ownMove = message.text("reason").equals("moved") && call.mayOvertakeItself(channel.features);
                if (!ownMove || !isReleasing()) { // Otherwise the answer to the release decides.
                    lose(message.text("reason"), message.text("detail"));
                }
            }
            default -> {}
        }
    }

    private void extend(Message message) {
        long clock = message.number("clock_ms");
        end = message.is("granted") && message.number("ttl_ms") == 0
                ? Clock.NEVER
                : clock + message.number("validity_ms");
        attached = true;
        sockets.clear();
        noteSocket();
        heardAt = Clock.now();
        connectedAt(channel.clock.local(clock));
    }

    /** The connection was up at this time, so the server's grace period began no earlier. */
    void connectedAt(double time) {
        if (attached) {
            until = Math.max(until, Math.min(channel.clock.local(end), time + Math.min(ttl, GRACE_MS) * 0.95 - 250));
        }
    }

    /** Takes back the time that an outdated offset has added to the validity. */
    void clockJumped() {
        if (state != State.RELEASING_LATE) { // In that state, until is the deadline of the release.
            until = Math.min(until, channel.clock.local(end));
        }
    }

    void reconnected() {
        attached = false;
        send();
    }

    /** Returns how long from this time on a new server may take to welcome the client, or to attach the lease. */
    double patience(double time) {
        return isReleasing() ? 0 : Math.min((until - time) * 3 / 4, Connection.MAX_CONNECT_MS);
    }

    /** Returns whether another server should be tried. A renewal is due at each third of the TTL. */
    boolean isRenewalOverdue(double now) {
        double slack = Math.max(ttl / 10, MIN_RENEWAL_SLACK_MS);
        double due = heardAt + ttl / 3;
        double spare = until - due;
        double allowed = Math.max(slack, Math.min(Math.min(spare / 2, spare - RECONNECT_MS), FAILOVER_MS));
        double attachTime = Math.max(patience(sentAt), Math.min(2 * slack, Connection.FIRST_CONNECT_MS));
        boolean attaching = !attached && now <= sentAt + attachTime;
        return renewable && now > due + allowed && !attaching;
    }

    void tick(double now) {
        if (state != State.VERIFYING && now >= until) {
            expire();
            return;
        }
        if (state == State.HELD && now >= leaseTimeEnd && !closing) {
            reportLeaseTimeOver();
            state = State.RELEASING;
            send();
        }
        if (now >= releasedAt + Channel.RELEASE_TIMEOUT_MS && !outcome.isDone()) {
            report(false);
        }
        if (now >= retryAt) {
            send();
        }
    }

    private void reportLeaseTimeOver() {
        lost.complete(
                new LeaseLostException("expired", "its leaseTime is over; raise Request.leaseTime to hold for longer"));
    }

    private void expire() {
        if (releasedAt >= until) {
            String detail = renewable
                    ? "no renewal arrived in time" + channel.connection.describeFailure()
                            + "; raise Request.ttl to outlast longer outages"
                    : "hold_max was reached; raise the semaphore's hold_max to hold for longer";
            lost.complete(new LeaseLostException("expired", detail));
        }
        if (renewable && channel.connection.isOpen()) {
            sendRelease();
        }
        boolean wasReleasing = state == State.RELEASING;
        finish(false);
        if (wasReleasing) {
            releaseLate();
        }
    }

    void lose(String reason, String detail) {
        if (!(isReleasing() && reason.equals("released"))) {
            lost.complete(new LeaseLostException(reason, detail));
        }
        finish(true);
    }

    void finish(boolean confirmed) {
        state = State.ENDED;
        channel.grants.remove(id, this);
        shrunk.complete(null);
        report(confirmed);
    }

    private void report(boolean confirmed) {
        if (lost.isDone()) {
            outcome.completeExceptionally(lost.join());
        } else if (confirmed) {
            outcome.complete(null);
        } else {
            outcome.completeExceptionally(new PermitdException(
                    "timeout", "the release was not confirmed; the permits are free within the TTL"));
        }
    }

    boolean isReleasing() {
        return state == State.RELEASING || isReleasingLate();
    }

    boolean isReleasingLate() {
        return state == State.RELEASING_LATE;
    }

    private void send() {
        retryAt = Clock.NEVER;
        if (!channel.connection.isOpen()) {
            return;
        }
        sentAt = Clock.now();
        if (isReleasing()) {
            sendRelease();
        } else if (attached) {
            sendKeep();
        } else {
            noteSocket();
            Map<String, Object> fields = new HashMap<>(Map.of("lease", secret, "grace", grace));
            fields.putAll(call.nextAttempt(channel.features));
            ref = channel.send("attach", fields, patience(sentAt), answer -> {
                if (!isReleasing()) { // otherwise the answer to the release decides
                    answered(answer);
                }
            });
        }
    }

    /** Sends an unconfirmed keep. On a new connection the attach comes first, since the lease may have moved. */
    private void sendKeep() {
        if (shrunk.isDone() || !attached || !channel.connection.isOpen()) {
            return;
        }
        int sent = keep;
        channel.send("release", Map.of("lease", secret, "keep", sent), answer -> {
            if (sent == keep && state == State.HELD) { // Otherwise the answer to a later message decides.
                keepAnswered(answer);
            }
        });
    }

    private void keepAnswered(Message answer) {
        String kind = answer.text("kind");
        if (answer.text("state").equals("held")) {
            shrunk.complete(null);
        } else if (answer.is("released")) {
            lose("released", "somebody else has released the lease");
        } else if (kind.startsWith("lease_") || kind.equals("unknown_lease")) {
            answered(answer);
        } else {
            retryAt = Clock.now() + Channel.RETRY_MS;
        }
    }

    private void sendRelease() {
        Map<String, Object> fields = new HashMap<>(Map.of("lease", secret));
        boolean settles = channel.features.contains("budgets") && hasSettlement();
        if (settles) {
            fields.put("used", used.isEmpty() ? null : used); // nulls are left out
            fields.put("backoff", backoff);
        }
        channel.release(ref, fields, answer -> {
            if (settles && Set.of("bad_request", "upgrade_required").contains(answer.text("kind"))) {
                Futures.warn("releasing lease " + id + " without settle and backoff: " + answer.text("detail"));
                used = Map.of();
                backoff = null;
                sendRelease();
            } else {
                answered(answer);
            }
        });
    }

    private void answered(Message answer) {
        if (state == State.ENDED) {
            return;
        }
        String kind = answer.text("kind");
        if (answer.is("granted")) {
            extend(answer);
            sendKeep();
        } else if (answer.is("released")) {
            finish(true);
        } else if (answer.number("status") >= 500 || kind.equals("too_many_requests")) {
            retryAt = Clock.now() + Channel.RETRY_MS;
        } else {
            lose(kind.equals("unknown_lease") ? "expired" : kind.replaceFirst("^lease_", ""), answer.text("reason"));
        }
    }
}
