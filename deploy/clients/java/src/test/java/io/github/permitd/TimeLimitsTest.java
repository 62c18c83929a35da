package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

class TimeLimitsTest {
    @Test
    void aCallIsShortOfTimeNearItsTimeoutOrTheDeadlineOfItsResponse() {
        assertEquals(1501, shortOfTimeAfter(0, 2000));
        assertEquals(9001, shortOfTimeAfter(0, 10_000));
        assertEquals(19_001, shortOfTimeAfter(5000, Clock.NEVER));
    }

    private static double shortOfTimeAfter(double maxWait, double timeout) {
        TimeLimits limits = new TimeLimits(maxWait, timeout, new TimeLimits.QueueMemory());
        VirtualClock clock = new VirtualClock();
        return clock.timeUntil(() -> limits.isShortOfTime(clock.now()));
    }
}
