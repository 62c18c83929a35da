package io.github.permitd;

/**
 * The wait and the timeout of one call, which both count from its beginning. See "Ending the wait before the caller
 * leaves" in deploy/clients/PROTOCOL.md.
 *
 * <p>Say more callers arrive than a lock can serve, and each has a timeout of 1 s. Then the first waiter is always
 * about to leave, and each grant would meet a cancel. So the request asks to wait for only 0.9 s. The {@link Waiter}
 * ignores the refusal at that time, and the call ends at its timeout.
 *
 * @param timeout NEVER if the call has none
 */
record TimeLimits(double maxWait, double timeout) {
    /** After the end of the wait, a server gets this long to respond. It may look for a leader for 10 s. */
    static final long RESPONSE_TIMEOUT_MS = 15_000;

    /** Returns whether the caller gives up before the server would end the program's own wait. */
    boolean shortensWait() {
        return maxWait >= timeout;
    }

    /** Returns the wait to ask the server for. A call that the {@link Window} has held back has a slow server. */
    double serverWait(boolean heldBack) {
        if (!shortensWait()) {
            return maxWait;
        }
        return timeout - (heldBack ? spikeTravelTime(timeout) : travelTime(timeout));
    }

    /** Returns whether a response in a spike would come too late for an attempt that is sent after this time. */
    boolean isShortOfTime(double elapsed) {
        double limit = Math.min(timeout, maxWait + RESPONSE_TIMEOUT_MS);
        return elapsed > limit - spikeTravelTime(limit);
    }

    /** Returns how much of a call's time to set aside for the grant to arrive. */
    private static double travelTime(double limit) {
        return Math.min(limit / 10, 250);
    }

    private static double spikeTravelTime(double limit) {
        return Math.min(limit / 4, 1000);
    }
}
