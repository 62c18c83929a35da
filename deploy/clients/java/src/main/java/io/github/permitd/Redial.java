package io.github.permitd;

import java.util.function.DoubleSupplier;

/**
 * Decides which server to dial, when, and for how long. It does no I/O, and belongs to the event loop.
 *
 * <p>Say there are three servers, and all are down. The client tries them in turn without a pause, which is one round.
 * After each round it backs off for a tenth of the outage so far. If a lease cannot wait for a slow dial, the client
 * hedges: it dials the other servers too. See "Reconnecting" in deploy/clients/PROTOCOL.md.
 */
final class Redial {
    /** A dial gets at least this long while there are servers that were not tried. */
    static final double SHORT_TIMEOUT_MS = 2000;

    static final double FULL_TIMEOUT_MS = 5000;
    static final double MAX_BACKOFF_MS = 2000;

    /** A JVM's first dial loads the HTTP and TLS classes, which takes seconds in a throttled container. */
    private static final double COLD_TIMEOUT_MS = 12_000;

    private static final double MIN_BACKOFF_MS = 50;
    private static final double HEDGE_INTERVAL_MS = 500;
    private static final double SLOW_ATTEMPT_MS = 1000;

    /** A server that drains is usually replaced within this time. */
    private static final double RESTART_MS = 2000;

    // After a server has announced a restart, the backoff stays short for a while.
    private static final double RESTART_BACKOFF_MS = 100;
    private static final double MAX_RESTART_MS = 60_000;

    /** A client that only holds leases stretches the server's reconnect_after_ms by this factor. */
    private static final double HOLDER_DELAY_FACTOR = 3;

    private final Clock clock;
    private final int serverCount;
    private final DoubleSupplier random;

    // These describe the current attempt, or the last one.
    private int server;
    private double dialedAt;
    private double timeout;
    private double hedgeAt = Clock.NEVER;

    // These describe the outage.
    private int failuresInARow;
    private double outageBeganAt;
    private double retryAt;

    // These describe the last restart that a server has announced.
    private double drainedAt = Clock.LONG_AGO;
    private long reconnectAfter;
    private double holdersDialAt = Clock.LONG_AGO;

    /** The numbers from random lie between 0 and 1. They spread the retries of many clients. */
    Redial(Clock clock, int serverCount, DoubleSupplier random) {
        this.clock = clock;
        this.serverCount = serverCount;
        this.random = random;
    }

    /** Returns the index of the server in use, or else of the next one to dial. */
    int server() {
        return server;
    }

    boolean isDue() {
        return clock.now() >= retryAt;
    }

    /** Returns whether a client that only holds leases should still let other clients connect first. */
    boolean shouldHoldersWait() {
        return clock.now() < holdersDialAt;
    }

    /**
     * Notes that a dial begins.
     *
     * @param patience how long the most urgent call or lease can wait for this server
     * @param holderPatience the same for held leases alone, or NEVER if there is none
     * @param warmJvm whether this JVM has had a connection
     */
    void dialing(double patience, double holderPatience, boolean warmJvm) {
        dialedAt = clock.now();
        boolean othersAreUntried = failuresInARow < serverCount - 1;
        if (othersAreUntried) {
            timeout = Math.max(SHORT_TIMEOUT_MS, patience);
        } else {
            timeout = warmJvm ? FULL_TIMEOUT_MS : COLD_TIMEOUT_MS;
        }
        if (holderPatience < Math.max(timeout, Validity.FAILOVER_MS)) {
            scheduleHedge();
        }
    }

    double timeout() {
        return timeout;
    }

    boolean hasTimedOut(double now) {
        return now >= dialedAt + timeout;
    }

    boolean isHedgeDue() {
        return clock.now() >= hedgeAt;
    }

    void scheduleHedge() {
        hedgeAt = clock.now() + HEDGE_INTERVAL_MS;
    }

    void stopHedging() {
        hedgeAt = Clock.NEVER;
    }

    void hedgeWon(int winner) {
        server = winner;
    }

    /** Ends a restart. The outage goes on, because a server without a leader sends a welcome too. */
    void welcomed() {
        reconnectAfter = 0;
        holdersDialAt = Clock.LONG_AGO;
    }

    /** Notes how long a server that shuts down asks its clients to stay away. */
    void askedToWait(long duration, double shortestValidity) {
        reconnectAfter = duration;
        holdersDialAt = clock.now() + Math.min(HOLDER_DELAY_FACTOR * duration, shortestValidity / 3);
    }

    /** Notes that the server is shutting down. Call {@link #failed} afterwards. */
    void serverDrained() {
        drainedAt = clock.now();
    }

    /** Makes the next failure the first of a new outage. */
    void connectionWorked() {
        failuresInARow = 0;
        resetBackoff();
    }

    void resetBackoff() {
        outageBeganAt = clock.now();
    }

    /** Moves on to the next server. The backoff leaves several more rounds to the lease that has the least time. */
    void failed(double shortestValidity) {
        failuresInARow++;
        server = (server + 1) % serverCount;
        boolean roundIsOver = failuresInARow % serverCount == 0;
        retryAt = clock.now() + (roundIsOver ? Math.min(backoff(), shortestValidity / 8) : 0);
    }

    private double backoff() {
        double outage = clock.now() - outageBeganAt;
        double backoff = Math.min(MAX_BACKOFF_MS, Math.max(MIN_BACKOFF_MS, outage / 10));
        if (reconnectAfter > 0 && clock.now() < drainedAt + MAX_RESTART_MS) {
            backoff = Math.max(Math.min(backoff, RESTART_BACKOFF_MS), reconnectAfter);
        }
        return backoff * (0.5 + random.getAsDouble());
    }

    /** Returns whether every server has failed again since the failure that began the outage. */
    boolean hasTriedAll() {
        return failuresInARow > serverCount;
    }

    /**
     * Returns whether a server has just announced its end, so that a call which began at this time should not fail yet.
     */
    boolean isRestarting(double callBeganAt) {
        return clock.now() < Math.min(drainedAt, callBeganAt) + RESTART_MS;
    }

    /** Returns whether the last attempt took so long that the servers which failed before it may be back. */
    boolean tookLong() {
        return clock.now() - dialedAt >= SLOW_ATTEMPT_MS;
    }

    /** Returns whether the last attempt was slow, and did not get the full timeout. */
    boolean wasCutShort() {
        return tookLong() && timeout < FULL_TIMEOUT_MS;
    }
}
