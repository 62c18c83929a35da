package io.github.permitd;

import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * Makes the futures that {@link Lease#onLost} returns. It is safe for concurrent use.
 *
 * <p>Each caller gets its own future, which it can cancel to unsubscribe. Many workers may share a lease, and if their
 * callbacks ran one after another, the last worker would still work when the next holder begins. So each future with a
 * listener completes on its own thread.
 *
 * <p>A program that polls {@code onLost().isDone()} can leave a million futures without a listener. Those share a
 * thread and an exception, so that no stack traces fill the heap at the loss. Weak references would free those futures,
 * but also one that the program has only passed to CompletableFuture.anyOf, which would never hear of the loss.
 */
final class LossSignal {
    private final CompletableFuture<LeaseLostException> loss;
    private final Set<CompletableFuture<LeaseLostException>> pending = ConcurrentHashMap.newKeySet();

    /** The future loss may complete on the event loop. The program's callbacks run on other threads. */
    LossSignal(CompletableFuture<LeaseLostException> loss) {
        this.loss = loss;
        loss.thenAccept(error -> {
            if (!pending.isEmpty()) {
                Futures.POOL.execute(() -> signal(error));
            }
        });
    }

    CompletableFuture<LeaseLostException> subscribe() {
        CompletableFuture<LeaseLostException> future = new CompletableFuture<>();
        future.handle((value, error) -> pending.remove(future));
        pending.add(future);
        // This check comes last, so that it also covers a loss during the lines above.
        if (loss.isDone()) {
            future.complete(loss.join().copy());
        }
        return future;
    }

    /** The listeners come first. A future that gains one in the meantime still gets its own thread. */
    private void signal(LeaseLostException error) {
        for (CompletableFuture<LeaseLostException> future : pending) {
            if (hasListener(future)) {
                pending.remove(future);
                future.completeAsync(error::copy, Futures.POOL);
            }
        }
        LeaseLostException shared = error.copy();
        for (CompletableFuture<LeaseLostException> future : pending) {
            future.completeAsync(() -> shared, hasListener(future) ? Futures.POOL : Runnable::run);
        }
    }

    /** One dependent is that of {@link #subscribe}. Any other is a callback, or a thread that waits. */
    private static boolean hasListener(CompletableFuture<?> future) {
        return future.getNumberOfDependents() > 1;
    }
}
