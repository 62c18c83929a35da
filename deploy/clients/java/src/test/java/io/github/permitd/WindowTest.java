package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

class WindowTest {
    private final VirtualClock clock = new VirtualClock();
    private final List<String> sent = new ArrayList<>();
    private int markers;
    private final Window window = new Window(clock, () -> markers++);

    private final class FakeCall implements Window.Entry {
        private final String name;
        private boolean left;
        private boolean shortOfTime;

        FakeCall(String name) {
            this.name = name;
        }

        @Override
        public boolean hasCallerLeft() {
            return left;
        }

        @Override
        public boolean isShortOfTime() {
            return shortOfTime;
        }

        @Override
        public void sendAttempt() {
            sent.add(name);
            window.countRequest();
        }
    }

    @Test
    void aClientWhoseCallsAreAnsweredSendsNoMarker() {
        for (int round = 0; round < 200; round++) {
            submit(15);
            clock.advance(1000);
            window.readUpTo(sent.size());
        }

        assertEquals(3000, sent.size());
        assertEquals(0, markers);
    }

    @Test
    void markersAre50MsApartWhileThereIsRoom() {
        submit(16);
        window.markerAnswered();
        clock.advance(49);
        submit(16);
        assertEquals(1, markers);

        clock.advance(1);
        submit(1);

        assertEquals(2, markers);
    }

    @Test
    void aResponseMakesRoomForItsRequestAndAllBeforeIt() {
        submit(100_000);
        assertEquals(2048, sent.size());

        window.readUpTo(3);
        window.readUpTo(2);

        assertEquals(List.of("2048", "2049", "2050"), sent.subList(2048, sent.size()));
    }

    /** No request gets a response, as with a slow policy. The first marker follows 16 requests. */
    @Test
    void timelyMarkersMakeRoomAndGrowTheWindow() {
        window.pingTook(400);
        submit(100_000);

        assertEquals(16 + 3072 - 2048, sentAfterMarker(500));
        assertEquals(4608, sentAfterMarker(500));
    }

    @Test
    void lateMarkersHalveTheWindowDownToFourOnceACallerHasLeft() {
        beginSpike();
        submit(20);
        call("left").left = true;
        submit(100);

        assertEquals(16, sentAfterMarker(0));
        assertEquals(16, sentAfterMarker(101));
        assertEquals(8, sentAfterMarker(101));
        assertEquals(4, sentAfterMarker(101));
        assertEquals(4, sentAfterMarker(101));
    }

    @Test
    void theWindowIsWholeAgainOnceNoCallWaits() {
        beginSpike();
        submit(16);
        window.markerAnswered();
        sentAfterMarker(200);
        sent.clear();

        submit(3000);

        assertEquals(2048, sent.size());
    }

    @Test
    void aCallThatIsShortOfTimeIsSkippedOnlyBetweenACallerWhoLeftAndTheEndOfTheList() {
        beginSpike();
        call("before").shortOfTime = true;
        call("left").left = true;
        call("patient");
        call("skipped").shortOfTime = true;
        call("last").shortOfTime = true;

        window.markerAnswered();

        assertEquals(List.of("before", "patient", "last"), sent);
    }

    @Test
    void aNewConnectionKeepsOnlyTheSize() {
        beginSpike();
        submit(100);
        window.markerAnswered();
        sent.clear();
        markers = 0;

        window.clear();
        submit(17);

        assertEquals(IntStream.range(0, 16).mapToObj(String::valueOf).toList(), sent);
        assertEquals(1, markers);
        assertEquals(1, sentAfterMarker(5000));
    }

    @Test
    void furtherAttemptsPassHeldCallsUpToTheCalmSize() {
        beginSpike();
        call("held");

        for (int i = 0; i < 3000; i++) {
            window.sendAgain(new FakeCall("again"));
        }
        assertEquals(2048 - 16, sent.size());
        window.readUpTo(2048);
        window.readUpTo(3016);

        assertEquals(3000, sent.size());
        assertEquals(1, sentAfterMarker(0));
        assertEquals(3000, sent.indexOf("held"));
    }

    /** Leaves 16 requests unread until their marker is overdue. */
    private void beginSpike() {
        window.pingTook(0);
        submit(16);
        clock.advance(301);
        sent.clear();
    }

    /** Answers the marker after this time, and returns how many requests are sent then. */
    private int sentAfterMarker(double millis) {
        int before = sent.size();
        clock.advance(millis);
        window.markerAnswered();
        return sent.size() - before;
    }

    private void submit(int calls) {
        for (int i = 0; i < calls; i++) {
            call(Integer.toString(i));
        }
    }

    private FakeCall call(String name) {
        FakeCall call = new FakeCall(name);
        window.sendWhenRoom(call);
        return call;
    }
}
