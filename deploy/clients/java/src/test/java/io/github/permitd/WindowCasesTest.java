package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.DynamicTest.dynamicTest;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs the cases that all four libraries share against Window and TimeLimits. The file explains its steps. */
class WindowCasesTest {
    private static final Path CASES = Path.of("../../tests/conformance/testdata/window_cases.txt");
    private static final double DAY_MS = 86_400_000;

    @TestFactory
    Stream<DynamicTest> sharedCases() throws IOException {
        return Arrays.stream(Files.readString(CASES).split("\n== "))
                .skip(1)
                .map(text -> text.strip().lines().toList())
                .map(lines -> dynamicTest(lines.get(0), () -> run(lines)));
    }

    private static void run(List<String> lines) {
        Case testCase = new Case();
        for (int i = 1; i < lines.size(); i++) {
            String[] stepAndWant = (lines.get(i) + "=>").split("=>", -1);

            testCase.perform(stepAndWant[0].strip().split(" "));

            String where = lines.get(0) + ": step " + i + ", " + stepAndWant[0];
            assertEquals(stepAndWant[1].strip(), testCase.takeEffects(), where);
        }
    }

    private static final class Case {
        private final VirtualClock clock = new VirtualClock();
        private final Window window = new Window(clock, this::sendMarker);
        private final TimeLimits.QueueMemory queues = new TimeLimits.QueueMemory();
        private final List<String> effectsOnWatched = new ArrayList<>();
        private int nextPriority;
        private int requests;
        private int markers;
        private double markerSentAt;
        private FakeCall watched;

        /** Uses Window and TimeLimits as a Waiter does. */
        private final class FakeCall implements Window.Entry {
            private final double beganAt = clock.now();
            private final TimeLimits limits;
            private final int priority = nextPriority;
            private boolean sent;
            private boolean heldBack;
            private boolean queued;
            private boolean left;

            FakeCall(double wait, double timeout) {
                limits = new TimeLimits(wait, timeout > 0 ? timeout : Clock.NEVER, queues);
            }

            void begin() {
                limits.start();
                window.sendWhenRoom(this);
                heldBack = !sent;
            }

            @Override
            public double beganAt() {
                return beganAt;
            }

            @Override
            public int priority() {
                return priority;
            }

            @Override
            public boolean hasCallerLeft() {
                return left;
            }

            @Override
            public boolean isShortOfTime() {
                return limits.isShortOfTime(clock.now() - beganAt);
            }

            @Override
            public void sendAttempt() {
                sent = true;
                requests++;
                window.countRequest();
                if (this == watched) {
                    effectsOnWatched.add("wait=" + Math.round(beganAt + limits.serverWait(heldBack) - clock.now()));
                }
            }

            void refused(String kind) {
                Message refusal = message(Map.of("kind", kind));
                switch (queued ? limits.refusedInQueue(refusal) : TimeLimits.Reaction.HANDLE_REFUSAL) {
                    case ASK_AGAIN -> window.sendAgain(this);
                    case HANDLE_REFUSAL -> effectsOnWatched.add("fails=" + kind);
                    default -> {}
                }
            }
        }

        private void sendMarker() {
            markers++;
            markerSentAt = clock.now();
        }

        void perform(String[] step) {
            switch (step[0]) {
                case "connect" -> window.pingTook(number(step, 1));
                case "after" -> clock.advance(number(step, 1));
                case "priority" -> nextPriority = (int) number(step, 1);
                case "calls" ->
                    Stream.generate(() -> new FakeCall(DAY_MS, number(step, 2)))
                            .limit(number(step, 1))
                            .forEach(FakeCall::begin);
                case "leave" -> {
                    FakeCall call = new FakeCall(DAY_MS, 0);
                    call.begin();
                    call.left = true;
                }
                case "read" -> window.readUpTo(number(step, 1));
                case "pong" -> {
                    clock.advance(markerSentAt + number(step, 1) - clock.now());
                    window.markerAnswered(number(step, 2));
                }
                case "watch" -> {
                    watched = new FakeCall(number(step, 1), number(step, 2));
                    watched.begin();
                }
                case "waiting" -> {
                    watched.queued = true;
                    watched.limits.queued(message(Map.of("ahead", number(step, 1), "ahead_total", number(step, 2))));
                }
                case "refuse" -> watched.refused(step[1]);
                default -> throw new IllegalArgumentException("unknown step " + step[0]);
            }
        }

        /** Describes what the client has done since the last call. */
        String takeEffects() {
            List<String> effects = new ArrayList<>(List.of("requests=" + requests, "markers=" + markers));
            effects.removeIf(effect -> effect.endsWith("=0"));
            effects.addAll(effectsOnWatched);
            requests = 0;
            markers = 0;
            effectsOnWatched.clear();
            return String.join(" ", effects);
        }
    }

    /** Returns the word of a step with this index as a number, or 0 if it is missing or a dash. */
    private static long number(String[] step, int index) {
        return index < step.length && !step[index].equals("-") ? Long.parseLong(step[index]) : 0;
    }

    private static Message message(Map<String, ?> fields) {
        return Message.parse(Message.encode(fields));
    }
}
