package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;

class TimeLimitsTest {
    @Test
    void theWaitEndsATenthBeforeTheTimeoutButAtMost250Ms() {
        assertEquals(900, new TimeLimits(1000, 1000).serverWait(false));
        assertEquals(9750, new TimeLimits(60_000, 10_000).serverWait(false));
    }

    @Test
    void theWaitOfAHeldCallEndsAQuarterBeforeTheTimeoutButAtMostASecond() {
        assertEquals(750, new TimeLimits(1000, 1000).serverWait(true));
        assertEquals(9000, new TimeLimits(60_000, 10_000).serverWait(true));
    }

    @Test
    void aWaitThatEndsBeforeTheTimeoutIsKept() {
        assertEquals(999, new TimeLimits(999, 1000).serverWait(true));
        assertEquals(1000, new TimeLimits(1000, Clock.NEVER).serverWait(true));
    }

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
