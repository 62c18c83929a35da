package io.github.permitd;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * The threads that all clients share. It is safe for concurrent use.
 *
 * <p>A thread keeps the class loader of a web application from being collected. So idle threads end when the last
 * client is closed.
 *
 * <p>At a limit of processes, starting a thread throws an OutOfMemoryError. A task is then tried again later, because a
 * lost task would hang a call, and the error would end the JDK's HTTP client permanently. Running the task in the
 * caller instead would let a program's callback block the event loop.
 */
final class Threads {
    private static final long IDLE_MS = 60_000;
    private static final long IDLE_AFTER_CLOSE_MS = 20;
    private static final long RETRY_MS = 200;

    /** Only tests use it directly. All other code must call {@link #execute}. */
    static final ThreadPoolExecutor WORKERS = new ThreadPoolExecutor(
            0, Integer.MAX_VALUE, IDLE_MS, TimeUnit.MILLISECONDS, new SynchronousQueue<>(), Threads::daemon);

    private static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Threads::daemon);
    private static int openClients;

    static {
        TIMER.setRemoveOnCancelPolicy(true);
        TIMER.allowCoreThreadTimeOut(true);
    }

    private Threads() {}

    static Thread daemon(Runnable task) {
        Thread thread = new Thread(null, task, "permitd", 0, false);
        thread.setDaemon(true);
        return thread;
    }

    /** Notes that a client was created, with a change of 1, or closed, with -1. */
    static synchronized void countClient(int change) {
        openClients += change;
        long idle = openClients > 0 ? IDLE_MS : IDLE_AFTER_CLOSE_MS;
        WORKERS.setKeepAliveTime(idle, TimeUnit.MILLISECONDS);
        TIMER.setKeepAliveTime(idle, TimeUnit.MILLISECONDS);
    }

    /** Runs a task on a thread of its own, as soon as there is one. */
    static void execute(Runnable task) {
        try {
            WORKERS.execute(task);
        } catch (OutOfMemoryError noThread) {
            try {
                TIMER.schedule(() -> execute(task), RETRY_MS, TimeUnit.MILLISECONDS);
            } catch (OutOfMemoryError noTimerThread) {
                // The retry is queued all the same, until keepTimerRunning succeeds.
            }
        }
    }

    /** Starts the timer's thread if it is missing, so that it exists before threads run short. Call it regularly. */
    static void keepTimerRunning() {
        try {
            TIMER.prestartCoreThread();
        } catch (OutOfMemoryError noThread) {
            // The next call tries again.
        }
    }

    /** Runs an action that does not block after this time, unless the future has completed by then. */
    static void unlessDone(CompletableFuture<?> future, long millis, Runnable action) {
        Future<?> timer = TIMER.schedule(action, millis, TimeUnit.MILLISECONDS);
        future.whenComplete((value, error) -> timer.cancel(false));
    }
}
