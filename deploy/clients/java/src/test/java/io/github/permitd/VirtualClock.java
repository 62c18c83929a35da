package io.github.permitd;

import java.util.function.BooleanSupplier;

/** A clock that starts at 0, and moves only when its test says so. */
final class VirtualClock implements Clock {
    private double now;

    @Override
    public double now() {
        return now;
    }

    void advance(double millis) {
        now += millis;
    }

    /**
     * Advances by whole milliseconds until the condition holds, and returns how long that took, or NEVER after an hour.
     */
    double timeUntil(BooleanSupplier condition) {
        for (int elapsed = 0; elapsed < 3_600_000; elapsed++) {
            if (condition.getAsBoolean()) {
                return elapsed;
            }
            advance(1);
        }
        return NEVER;
    }
}
