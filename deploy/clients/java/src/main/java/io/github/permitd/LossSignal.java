package io.github.permitd;

import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;

/**
 * Makes the futures that {@link Lease#onLost} returns. It is safe for concurrent use.
 *
 * <p>A caller gets a future of its own, so it may cancel that future, or block in a callback, without harming others.
 * Such a future takes memory while the lease lasts, and a thread at the loss. But a program may also poll
 * {@code onLost().isDone()} a million times. So beyond a limit, all callers share one future that none of them can
 * complete.
 */
final class LossSignal {
    private static final int MAX_PRIVATE_FUTURES = 32;

    private final CompletableFuture<LeaseLostException> loss;
    private final Queue<CompletableFuture<LeaseLostException>> privateFutures = new ConcurrentLinkedQueue<>();
    private final SharedFuture<LeaseLostException> sharedFuture = new SharedFuture<>();
    private volatile boolean sharing;

    /** The future loss may complete on the event loop. The program's callbacks run on other threads. */
    LossSignal(CompletableFuture<LeaseLostException> loss) {
        this.loss = loss;
        loss.thenAccept(this::signal);
    }

    CompletableFuture<LeaseLostException> subscribe() {
        privateFutures.removeIf(CompletableFuture::isDone);
        CompletableFuture<LeaseLostException> future = sharedFuture;
        if (privateFutures.size() < MAX_PRIVATE_FUTURES) {
            future = new CompletableFuture<>();
            privateFutures.add(future);
        } else {
            sharing = true;
        }
        // This check comes last, so that it also covers a loss during the lines above.
        return loss.isDone() ? CompletableFuture.completedFuture(loss.join().copy()) : future;
    }

    private void signal(LeaseLostException error) {
        privateFutures.forEach(future -> future.completeAsync(error::copy, Futures.POOL));
        if (sharing) {
            sharedFuture.completeAsync(error::copy, Futures.POOL);
        }
    }

    /** Ignores a caller who gives up. Futures that are derived from it are ordinary ones. */
    private static final class SharedFuture<T> extends CompletableFuture<T> {
        @Override
        public boolean cancel(boolean mayInterrupt) {
            return false;
        }

        @Override
        public boolean complete(T value) {
            return false;
        }

        @Override
        public boolean completeExceptionally(Throwable error) {
            return false;
        }

        @Override
        public CompletableFuture<T> orTimeout(long timeout, TimeUnit unit) {
            return copy().orTimeout(timeout, unit);
        }

        @Override
        public CompletableFuture<T> completeOnTimeout(T value, long timeout, TimeUnit unit) {
            return copy().completeOnTimeout(value, timeout, unit);
        }
    }
}
