package io.github.permitd;

/**
 * Runs a task every 50 ms, and notices when the JVM was paused. It belongs to the event loop.
 *
 * <p>The client compares its deadlines with the clock at each tick, because one long timer would stand still while the
 * machine is suspended.
 */
final class Ticker {
    static final long INTERVAL_MS = 50;

    /** A longer gap between two ticks means that the JVM was paused. */
    private static final long PAUSE_MS = 1000;

    private static final long CATCH_UP_MS = 250;

    private enum State {
        STOPPED,
        RUNNING,
        CATCHING_UP
    }

    private final EventLoop loop;
    private final Runnable task;
    private State state = State.STOPPED;
    private double tickedAt;
    private double sinceLastTick;
    private double resumedAt;

    Ticker(EventLoop loop, Runnable task) {
        this.loop = loop;
        this.task = task;
    }

    boolean isStopped() {
        return state == State.STOPPED;
    }

    /** Returns whether a pause has just ended. Renewals may be unread then, so nothing should time out yet. */
    boolean isCatchingUp() {
        return state == State.CATCHING_UP;
    }

    /** Returns when this tick began. Use it for deadlines, since the JVM may be paused during the tick. */
    double tickedAt() {
        return tickedAt;
    }

    /** Returns the time between the beginnings of the previous tick and this one. */
    double sinceLastTick() {
        return sinceLastTick;
    }

    /** Starts a stopped ticker. The first tick comes immediately. */
    void start() {
        state = State.RUNNING;
        tickedAt = loop.now();
        loop.execute(this::tick);
    }

    /** Makes this tick the last one. Only the task may call it. */
    void stop() {
        state = State.STOPPED;
    }

    private void tick() {
        double now = loop.now();
        sinceLastTick = now - tickedAt;
        if (sinceLastTick > PAUSE_MS && state == State.RUNNING) {
            state = State.CATCHING_UP;
            resumedAt = now;
        } else if (state == State.CATCHING_UP && now - resumedAt >= CATCH_UP_MS) {
            state = State.RUNNING;
        }
        tickedAt = now;
        try {
            task.run();
        } finally {
            if (state != State.STOPPED) {
                loop.schedule(loop.now() + INTERVAL_MS, this::tick);
            }
        }
    }
}
