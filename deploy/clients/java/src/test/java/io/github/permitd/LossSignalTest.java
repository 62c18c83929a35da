package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.ref.WeakReference;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(120)
class LossSignalTest {
    private static final int WORKERS = 64;

    private final CompletableFuture<LeaseLostException> loss = new CompletableFuture<>();
    private final LossSignal signal = new LossSignal(loss);

    @Test
    void allWorkersAreToldWhileTheOthersStillStop() throws Exception {
        CountDownLatch untold = new CountDownLatch(WORKERS);
        CompletableFuture<Void> stopped = new CompletableFuture<>();
        for (CompletableFuture<LeaseLostException> future : subscribe(WORKERS)) {
            future.thenRun(untold::countDown).thenRun(stopped::join);
        }

        lose();
        untold.await(1, TimeUnit.MINUTES);

        assertEquals(0, untold.getCount(), "workers that were not told");
        stopped.complete(null);
    }

    @Test
    void everyFutureCanBeCancelled() {
        List<CompletableFuture<LeaseLostException>> futures = subscribe(WORKERS);

        long cancelled = futures.stream().filter(future -> future.cancel(false)).count();

        assertEquals(WORKERS, cancelled, "cancelled futures");
    }

    @Test
    void aCancelledFutureIsFreed() {
        WeakReference<CompletableFuture<?>> future = new WeakReference<>(signal.subscribe());

        future.get().cancel(false);
        System.gc();

        assertTrue(future.refersTo(null), "the future is still reachable");
    }

    @Test
    void futuresWithoutAListenerShareOneThread() throws Exception {
        ThreadPoolExecutor pool = Threads.WORKERS;
        List<CompletableFuture<LeaseLostException>> futures = subscribe(2000);
        long before = pool.getTaskCount();

        lose();
        awaitWithoutListening(futures);

        // The pool's count is approximate while the workers of another test end.
        long tasks = pool.getTaskCount() - before;
        assertTrue(tasks <= 1 + WORKERS, "got " + tasks + " tasks, want about 1");
    }

    /** An exception has a stack trace, so one for each poll of a long loop would fill the heap. */
    @Test
    void futuresWithoutAListenerShareOneException() throws Exception {
        List<CompletableFuture<LeaseLostException>> futures = subscribe(2000);

        lose();
        awaitWithoutListening(futures);

        long exceptions =
                futures.stream().map(CompletableFuture::join).distinct().count();
        assertEquals(1, exceptions, "distinct exceptions");
    }

    /** A thread that waited in get would be a listener. */
    private static void awaitWithoutListening(List<CompletableFuture<LeaseLostException>> futures) throws Exception {
        while (!futures.stream().allMatch(CompletableFuture::isDone)) {
            Thread.sleep(1);
        }
    }

    private List<CompletableFuture<LeaseLostException>> subscribe(int count) {
        return Stream.generate(signal::subscribe).limit(count).toList();
    }

    private void lose() {
        loss.complete(new LeaseLostException("broken", ""));
    }
}
