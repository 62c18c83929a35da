package io.github.permitd;

/**
 * Relates the leader's clock to ours, in milliseconds. "Lease validity" in deploy/clients/PROTOCOL.md has the formulas.
 */
final class Clock {
    static final double NEVER = Double.POSITIVE_INFINITY;
    private static final double MIN_JUMP = 50; // above the resolution of wall clocks
    // Two servers' estimates of the leader's clock may differ by this much without counting as a jump.
    private static final double JITTER = 100;
    private static final long ORIGIN = System.nanoTime();

    private static double lastMonotonic;
    private static long lastWall = System.currentTimeMillis();
    private static double suspended;

    // jumped says that the leader's clock has jumped ahead, as when this VM was paused. The next pong clears it.
    boolean jumped;

    private double offset = NEVER;
    private double learned;

    /**
     * Monotonic time plus forward jumps of the wall clock, because nanoTime stands still while the machine is
     * suspended.
     */
    static synchronized double now() {
        double before = (System.nanoTime() - ORIGIN) / 1e6;
        long wall = System.currentTimeMillis();
        double after = (System.nanoTime() - ORIGIN) / 1e6; // a pause between the readings is no jump
        double jump = wall - lastWall - (after - lastMonotonic);
        if (jump > MIN_JUMP) {
            suspended += jump;
        }
        lastWall = wall;
        lastMonotonic = before;
        return after + suspended;
    }

    /** Returns whether the leader's clock cannot show this time yet, unless it has jumped ahead. */
    boolean isInFuture(long leaderTime) {
        return leaderTime + 1.0 - now() > bound() + JITTER;
    }

    void learn(long leaderTime, double sent) {
        double shown = leaderTime + 1.0;
        if (isInFuture(leaderTime)) {
            jumped = true;
        }
        if (shown - sent <= bound() || shown - now() > bound()) {
            offset = shown - sent;
            learned = now();
        }
    }

    /** The earliest local time at which the leader's clock shows this. */
    double local(double leaderTime) {
        return leaderTime - bound();
    }

    private double bound() {
        return offset + (now() - learned) / 1000;
    }
}
