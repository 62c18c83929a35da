package io.github.permitd;

/**
 * Converts times on the leader's clock to local ones. It belongs to the event loop.
 *
 * <p>Say a ping is sent at 1,000, and its pong shows 500,020. Then the leader's clock is at most 499,020 ahead. That is
 * the offset. An offset that is too large is safe, because it only makes leases end early. "Lease validity" in
 * deploy/clients/PROTOCOL.md has the formulas.
 */
final class LeaderClock {
    /** Two servers' estimates of the leader's clock may differ by this much without counting as a jump. */
    private static final double JITTER_MS = 100;

    /** Two clocks drift apart by at most 1 ms a second. */
    private static final double MAX_DRIFT = 0.001;

    /** The server rounds its times down to whole milliseconds. */
    private static final double ROUNDING_MS = 1;

    private final Clock clock;
    private double offset = Double.POSITIVE_INFINITY;
    private double measuredAt;

    LeaderClock(Clock clock) {
        this.clock = clock;
    }

    /** Returns whether the leader's clock cannot show this time yet, unless it has jumped ahead. */
    boolean isInFuture(long leaderTime) {
        return leaderTime + ROUNDING_MS - clock.now() > maxOffset() + JITTER_MS;
    }

    /**
     * Measures the offset with a response that shows leaderTime, and whose request was sent at the local time sentAt.
     */
    void measure(long leaderTime, double sentAt) {
        double atLeast = leaderTime + ROUNDING_MS - clock.now();
        double atMost = leaderTime + ROUNDING_MS - sentAt;
        boolean moreExact = atMost <= maxOffset();
        boolean oldOffsetIsWrong = atLeast > maxOffset();
        if (moreExact || oldOffsetIsWrong) {
            offset = atMost;
            measuredAt = clock.now();
        }
    }

    /** Returns the earliest local time at which the leader's clock shows leaderTime. */
    double toLocal(double leaderTime) {
        return leaderTime - maxOffset();
    }

    private double maxOffset() {
        return offset + (clock.now() - measuredAt) * MAX_DRIFT;
    }
}
