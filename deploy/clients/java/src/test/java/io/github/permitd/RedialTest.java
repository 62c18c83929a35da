package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;

/** The expected times are those of "Reconnecting" in PROTOCOL.md. */
class RedialTest {
    private static final double NO_LEASE = Clock.NEVER;
    private static final boolean WARM_JVM = true;

    private final VirtualClock clock = new VirtualClock();

    /** With 0.5, a backoff has no jitter. */
    private double random = 0.5;

    private final Redial oneServer = new Redial(clock, 1, () -> random);
    private final Redial threeServers = new Redial(clock, 3, () -> random);

    @Test
    void serversAreTriedInTurnWithABackoffOnlyAfterEachRound() {
        List<String> dials = new ArrayList<>();
        for (int i = 0; i < 5; i++) {
            clock.timeUntil(threeServers::isDue);
            dials.add("server " + threeServers.server() + " at " + (int) clock.now());
            threeServers.failed(NO_LEASE);
        }

        assertEquals(
                List.of("server 0 at 0", "server 1 at 0", "server 2 at 0", "server 0 at 50", "server 1 at 50"), dials);
    }

    @Test
    void theBackoffIsATenthOfTheOutageUpToTwoSeconds() {
        clock.advance(7000);
        assertEquals(700, backoffAfterFailure(NO_LEASE));

        clock.advance(60_000);
        assertEquals(2000, backoffAfterFailure(NO_LEASE));
    }

    @Test
    void jitterChangesTheBackoffByUpToHalf() {
        clock.advance(60_000);

        random = 0;
        assertEquals(1000, backoffAfterFailure(NO_LEASE));

        random = 1;
        assertEquals(3000, backoffAfterFailure(NO_LEASE));
    }

    @Test
    void aHolderBacksOffForAtMostAnEighthOfItsValidity() {
        clock.advance(60_000);

        assertEquals(500, backoffAfterFailure(4000));
    }

    @Test
    void aWelcomeAloneDoesNotEndTheOutage() {
        clock.advance(60_000);

        oneServer.welcomed();
        assertEquals(2000, backoffAfterFailure(NO_LEASE));

        oneServer.connectionWorked();
        assertEquals(50, backoffAfterFailure(NO_LEASE));
    }

    @Test
    void aServerThatRestartsSetsTheBackoffForAMinute() {
        oneServer.askedToWait(300, NO_LEASE);
        oneServer.serverDrained();

        clock.advance(50_000);
        assertEquals(300, backoffAfterFailure(NO_LEASE));

        clock.advance(10_000);
        assertEquals(2000, backoffAfterFailure(NO_LEASE));
    }

    @Test
    void holdersLetOthersGoFirstForAtMostAThirdOfTheirValidity() {
        oneServer.askedToWait(1000, 28_000);
        assertEquals(3000, clock.timeUntil(() -> !oneServer.shouldHoldersWait()));

        oneServer.askedToWait(1000, 6000);
        assertEquals(2000, clock.timeUntil(() -> !oneServer.shouldHoldersWait()));
    }

    @Test
    void onlyTheLastUntriedServerGetsTheFullTimeout() {
        List<Double> timeouts = new ArrayList<>();
        for (int i = 0; i < 3; i++) {
            threeServers.dialing(0, NO_LEASE, WARM_JVM);
            timeouts.add(clock.timeUntil(() -> threeServers.hasTimedOut(clock.now())));
            threeServers.failed(NO_LEASE);
        }

        assertEquals(List.of(2000.0, 2000.0, 5000.0), timeouts);
    }

    @Test
    void aColdJvmGetsLongerToDial() {
        oneServer.dialing(0, NO_LEASE, !WARM_JVM);

        assertEquals(12_000, oneServer.timeout());
    }

    @Test
    void onlyAHolderThatIsShortOfTimeHedges() {
        threeServers.dialing(4500, 4500, WARM_JVM);
        assertEquals(Clock.NEVER, clock.timeUntil(threeServers::isHedgeDue));

        threeServers.dialing(2500, 2500, WARM_JVM);
        assertEquals(500, clock.timeUntil(threeServers::isHedgeDue));
    }

    private double backoffAfterFailure(double shortestValidity) {
        oneServer.failed(shortestValidity);
        return clock.timeUntil(oneServer::isDue);
    }
}
