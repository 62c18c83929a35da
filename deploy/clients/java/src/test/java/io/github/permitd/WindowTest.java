package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;

/** Has the cases that only Java can run. WindowCasesTest has the others. */
class WindowTest {
    private final VirtualClock clock = new VirtualClock();
    private final List<String> sent = new ArrayList<>();
    private int markers;
    private final Window window = new Window(clock, () -> markers++);

    private final class FakeCall implements Window.Entry {
        private final String name;

        FakeCall(String name) {
            this.name = name;
        }

        @Override
        public double beganAt() {
            return 0;
        }

        @Override
        public int priority() {
            return 0;
        }

        @Override
        public boolean hasCallerLeft() {
            return false;
        }

        @Override
        public boolean isShortOfTime() {
            return false;
        }

        @Override
        public void sendAttempt() {
            sent.add(name);
            window.countRequest();
        }
    }

    @Test
    void aNewConnectionKeepsTheSize() {
        beginSpike();
        submit(100);
        window.markerAnswered(600);
        sent.clear();
        markers = 0;

        window.clear();
        submit(17);

        assertEquals(IntStream.range(0, 16).mapToObj(String::valueOf).toList(), sent);
        assertEquals(1, markers);
        assertEquals(1, sentAfterMarker(5000));
    }

    @Test
    void aNewConnectionKeepsTheSpikeButNoExcuse() {
        beginSpike();
        submit(100);
        for (int i = 0; i < 4; i++) {
            sentAfterMarker(600);
        }

        window.clear();
        window.pingTook(0);
        submit(100);

        assertEquals(16, sentAfterMarker(200));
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
        window.markerAnswered(millis);
        return sent.size() - before;
    }

    private void submit(int calls) {
        for (int i = 0; i < calls; i++) {
            call(Integer.toString(i));
        }
    }

    private void call(String name) {
        window.sendWhenRoom(new FakeCall(name));
    }
}
