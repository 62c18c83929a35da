package io.github.permitd;

import java.util.ArrayDeque;
import java.util.HashSet;
import java.util.Queue;
import java.util.Set;

/**
 * Limits the acquires and consumes that are on their way to the server. It belongs to the event loop.
 *
 * <p>Say 100,000 threads acquire at the same moment. If all requests were sent, the first holder's release would wait
 * behind them for seconds, and time out. So requests wait here, in order, while {@link #SIZE} others have had no
 * response at all. Releases, cancels and pings pass them.
 */
final class SendWindow {
    private static final int SIZE = 1000;

    /** So many requests pass a full window at each tick, so that one semaphore's slow policy cannot block all calls. */
    private static final int EXTRA_PER_TICK = 50;

    private final Queue<Runnable> backlog = new ArrayDeque<>();
    private final Set<String> unansweredRefs = new HashSet<>();

    /** Runs sender as soon as there is room. If it then sends a request, it must call {@link #sent}. */
    void whenRoom(Runnable sender) {
        backlog.add(sender);
        fillTo(SIZE);
    }

    void sent(String ref) {
        unansweredRefs.add(ref);
    }

    /** Frees the room of a request that was answered or cancelled. Other refs are ignored. */
    void settled(String ref) {
        unansweredRefs.remove(ref);
        fillTo(SIZE);
    }

    void tick() {
        fillTo(unansweredRefs.size() + EXTRA_PER_TICK);
    }

    /** Forgets everything at the end of a connection. The calls ask again over the next one. */
    void clear() {
        backlog.clear();
        unansweredRefs.clear();
    }

    private void fillTo(int size) {
        while (!backlog.isEmpty() && unansweredRefs.size() < size) {
            backlog.remove().run();
        }
    }
}
