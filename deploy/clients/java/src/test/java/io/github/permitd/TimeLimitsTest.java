package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

class TimeLimitsTest {
    @Test
    void aCallIsShortOfTimeNearItsTimeoutOrTheDeadlineOfItsResponse() {
        assertEquals(1501, shortOfTimeAfter(new TimeLimits(0, 2000)));
        assertEquals(9001, shortOfTimeAfter(new TimeLimits(0, 10_000)));
        assertEquals(19_001, shortOfTimeAfter(new TimeLimits(5000, Clock.NEVER)));
    }

    private static double shortOfTimeAfter(TimeLimits limits) {
        VirtualClock clock = new VirtualClock();
        return clock.timeUntil(() -> limits.isShortOfTime(clock.now()));
    }
}
