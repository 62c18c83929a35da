package io.github.permitd;

/**
 * The wait and the timeout of one call, which both count from its beginning. It belongs to the event loop. See "Ending
 * the wait before the caller leaves" in deploy/clients/PROTOCOL.md.
 *
 * <p>Say more callers arrive than a lock can serve, and each has a timeout of 1 s. Then the first waiter is always
 * about to leave, and each grant would meet a cancel. So the request asks to wait for only 0.9 s. The {@link Waiter}
 * ignores the refusal at that time, and the call ends at its timeout. A request that has met a short queue asks again
 * for the rest of its time instead, and the next calls ask for all of their time at once.
 *
 * <p>Only {@link Request#timeout} ends a wait early in this way. The duration of tryAcquire is a wait, which the server
 * ends by itself. A future's orTimeout comes too late, because the request is already on its way.
 */
final class TimeLimits {
    /** After the end of the wait, a server gets this long to respond. It may look for a leader for 10 s. */
    static final long RESPONSE_TIMEOUT_MS = 15_000;

    /** So many requests count as the front of a queue. A request that begins there has met a short queue. */
    static final int FRONT_SIZE = 10;

    /** What a call does after a refusal. */
    enum Reaction {
        /** The refusal is not the end of a shortened wait, so the usual rules apply. */
        HANDLE_REFUSAL,
        AWAIT_TIMEOUT,
        ASK_AGAIN
    }

    /** What the calls of one client have seen of queues. */
    static final class QueueMemory {
        /** Whether the last request to join a queue began at its front. */
        private boolean lastWasShort;
    }

    private final double maxWait;
    private final double timeout;
    private final QueueMemory queues;
    private boolean wasQueued;
    private boolean metShortQueue;

    /** Whether the wait on the server is not shortened. */
    private boolean usesAllItsTime;

    /** The timeout is NEVER if the call has none. Any thread may call this constructor. */
    TimeLimits(double maxWait, double timeout, QueueMemory queues) {
        this.maxWait = maxWait;
        this.timeout = timeout;
        this.queues = queues;
    }

    /** Must be called before the first attempt. */
    void start() {
        usesAllItsTime = queues.lastWasShort;
    }

    double maxWait() {
        return maxWait;
    }

    double timeout() {
        return timeout;
    }

    /** Returns the wait to ask the server for. A call that the {@link Window} has held back has a slow server. */
    double serverWait(boolean heldBack) {
        if (!timesOutFirst()) {
            return maxWait;
        }
        if (usesAllItsTime) {
            return timeout;
        }
        return timeout - (heldBack ? spikeTravelTime(timeout) : travelTime(timeout));
    }

    /** Notes a response "waiting". Only the first counts, since every waiter gets to the front in the end. */
    void queued(Message waiting) {
        if (!wasQueued) {
            wasQueued = true;
            metShortQueue = waiting.number("ahead_total") < FRONT_SIZE;
            queues.lastWasShort = metShortQueue;
        }
    }

    /** Notes a refusal of a request that is in the queue, and returns what its call must do. */
    Reaction refusedInQueue(Message refusal) {
        if (!timesOutFirst() || !refusal.text("kind").equals("no_permit")) {
            return Reaction.HANDLE_REFUSAL;
        }
        if (!metShortQueue || usesAllItsTime) {
            return Reaction.AWAIT_TIMEOUT;
        }
        usesAllItsTime = true;
        return Reaction.ASK_AGAIN;
    }

    /** Returns whether a response in a spike would come too late for an attempt that is sent after this time. */
    boolean isShortOfTime(double elapsed) {
        double limit = Math.min(timeout, maxWait + RESPONSE_TIMEOUT_MS);
        return elapsed > limit - spikeTravelTime(limit);
    }

    /** Returns whether the caller gives up before the server would end the program's own wait. */
    private boolean timesOutFirst() {
        return maxWait >= timeout;
    }

    /** Returns how much of a call's time to set aside for the grant to arrive. */
    private static double travelTime(double limit) {
        return Math.min(limit / 10, 250);
    }

    private static double spikeTravelTime(double limit) {
        return Math.min(limit / 4, 1000);
    }
}
