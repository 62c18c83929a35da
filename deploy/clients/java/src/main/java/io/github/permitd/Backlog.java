package io.github.permitd;

import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Comparator;
import java.util.Map;
import java.util.Queue;
import java.util.TreeMap;

/** The calls that wait for room in the {@link Window}. Their callers may have left. */
final class Backlog {
    /** Each point of priority is a head start of this long, as in a server's queue. */
    private static final double PRIORITY_STEP_MS = 10_000;

    private static final int MAX_PRIORITY = 100;
    private static final Comparator<Queue<Window.Entry>> BY_TURN =
            Comparator.comparingDouble(lane -> turnOf(lane.element()));

    /** There is a lane for each priority that waits, with the oldest call first. */
    private final Map<Integer, Queue<Window.Entry>> lanes = new TreeMap<>();

    boolean isEmpty() {
        return lanes.isEmpty();
    }

    int size() {
        return lanes.values().stream().mapToInt(Queue::size).sum();
    }

    void add(Window.Entry call) {
        lanes.computeIfAbsent(priorityOf(call), priority -> new ArrayDeque<>()).add(call);
    }

    /** Removes and returns the call whose turn it is. */
    Window.Entry remove() {
        Queue<Window.Entry> lane = Collections.min(lanes.values(), BY_TURN);
        Window.Entry call = lane.remove();
        if (lane.isEmpty()) {
            lanes.remove(priorityOf(call));
        }
        return call;
    }

    void clear() {
        lanes.clear();
    }

    /** This bounds the number of lanes. The server refuses a priority that is out of range. */
    private static int priorityOf(Window.Entry call) {
        return Math.max(-MAX_PRIORITY, Math.min(call.priority(), MAX_PRIORITY));
    }

    /** A call whose caller has left goes first, or such calls would pile up behind urgent ones. */
    private static double turnOf(Window.Entry call) {
        return call.hasCallerLeft() ? Double.NEGATIVE_INFINITY : call.beganAt() - priorityOf(call) * PRIORITY_STEP_MS;
    }
}
