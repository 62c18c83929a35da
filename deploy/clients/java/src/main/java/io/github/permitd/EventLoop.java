package io.github.permitd;

import java.util.Comparator;
import java.util.NavigableSet;
import java.util.Queue;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;

/**
 * The one thread that owns a client's protocol state, and its clock. The program's own code never runs on this thread.
 * The thread ends when it has neither tasks nor timers, so the loop needs no shutdown.
 *
 * <p>The JDK's scheduled executor would not do, because its thread shares a lock with its callers. Say 100,000 virtual
 * threads are runnable, and one of them is next in line for that lock. Then the loop stands still for seconds, until
 * that thread gets its turn. So callers reach this loop without a lock.
 */
final class EventLoop implements Clock {
    /** A task that runs later. The number orders timers that are due at the same time. */
    record Timer(double dueAt, long number, Runnable task) {}

    private final Clock clock;
    private final Consumer<Throwable> onError;
    private final Queue<Runnable> tasks = new ConcurrentLinkedQueue<>();
    private final NavigableSet<Timer> timers =
            new TreeSet<>(Comparator.comparingDouble(Timer::dueAt).thenComparingLong(Timer::number));
    private volatile boolean running;
    private volatile Thread thread;
    private long lastTimerNumber;

    /** The loop calls onError with whatever a task throws, and goes on. */
    EventLoop(Clock clock, Consumer<Throwable> onError) {
        this.clock = clock;
        this.onError = onError;
    }

    @Override
    public double now() {
        return clock.now();
    }

    /**
     * Runs a task on the loop, after those that are already queued. Any thread may call it.
     *
     * @throws OutOfMemoryError if no thread can start; the task then never runs
     */
    void execute(Runnable task) {
        tasks.add(task);
        try {
            wake();
        } catch (OutOfMemoryError noThread) {
            // A later call would run the task for a caller that has left. If it is gone, another call has run it.
            if (tasks.remove(task)) {
                throw noThread;
            }
        }
    }

    /** Queues a task once this time has come. Only the loop may call it. */
    Timer schedule(double dueAt, Runnable task) {
        Timer timer = new Timer(dueAt, ++lastTimerNumber, task);
        timers.add(timer);
        return timer;
    }

    /** Removes a timer, unless its task is already queued. Any thread may call it. */
    void cancel(Timer timer) {
        execute(() -> timers.remove(timer));
    }

    private void wake() {
        if (!running) {
            start();
        }
        LockSupport.unpark(thread);
    }

    /** Callers take the lock only while no thread runs, so that each of them learns if none can start. */
    private synchronized void start() {
        if (!running) {
            thread = Threads.daemon(this::run);
            thread.start();
            running = true;
        }
    }

    private void run() {
        try {
            while (!tasks.isEmpty() || !timers.isEmpty()) {
                step();
            }
        } finally {
            boolean hasTimers = !timers.isEmpty();
            synchronized (this) {
                running = false;
            }
            // Work is left if a task has just arrived, or if onError has thrown.
            if (hasTimers || !tasks.isEmpty()) {
                wake();
            }
        }
    }

    private void step() {
        double now = now();
        while (!timers.isEmpty() && timers.first().dueAt() <= now) {
            tasks.add(timers.pollFirst().task());
        }
        Runnable task = tasks.poll();
        if (task == null) {
            // A stray interrupt would make every park return immediately.
            Thread.interrupted();
            LockSupport.parkNanos((long) ((timers.first().dueAt() - now) * TimeUnit.MILLISECONDS.toNanos(1)));
            return;
        }
        try {
            task.run();
        } catch (RuntimeException | Error error) {
            onError.accept(error);
        }
    }
}
