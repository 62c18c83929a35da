package io.github.permitd;

import java.util.concurrent.ForkJoinTask;

/**
 * Keeps a WebSocket handshake independent of the common ForkJoinPool, which one sleeping task of the program can fill.
 *
 * <p>The JDK's HTTP client runs a handshake on our executor, but queues its last stage in the common pool, and has no
 * setting for that. A thread may take back the task that it has queued last, so our thread runs that stage itself.
 *
 * <p>This class extends ForkJoinTask only because peekNextLocalTask is protected.
 */
@SuppressWarnings("serial")
abstract class CommonPool extends ForkJoinTask<Void> {
    /** The class of a stage of whenCompleteAsync. Threads can share a queue, so other tasks may be the program's. */
    private static final String STAGE = "java.util.concurrent.CompletableFuture$UniWhenComplete";

    private CommonPool() {}

    /** Runs a task of the HTTP client, and then the stage that it has queued in the common pool, if any. */
    static void bypass(Runnable task) {
        ForkJoinTask<?> before = peekNextLocalTask();
        task.run();
        ForkJoinTask<?> queued = peekNextLocalTask();
        if (queued != null && queued != before && queued.getClass().getName().equals(STAGE) && queued.tryUnfork()) {
            ((Runnable) queued).run(); // A stage never counts as a completed task, so invoke would wait for ever.
        }
    }
}
