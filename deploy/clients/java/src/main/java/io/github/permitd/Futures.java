package io.github.permitd;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;

/** The boundary between the client's event loop and the program's threads. */
final class Futures {
    /**
     * Runs whatever may block: the program's callbacks, logging, name lookups. The event loop must stay free to watch
     * the clock.
     */
    static final Executor POOL = Threads::execute;

    private Futures() {}

    /** Is future.orTimeout, whose thread would never end, and would keep the class loader of a web application. */
    static <T> CompletableFuture<T> orTimeout(CompletableFuture<T> future, long millis) {
        Threads.unlessDone(future, millis, () -> future.completeExceptionally(new TimeoutException()));
        return future;
    }

    static Throwable unwrap(Throwable thrown) {
        return thrown instanceof CompletionException ? thrown.getCause() : thrown;
    }

    static boolean hasKind(Throwable thrown, String kind) {
        return unwrap(thrown) instanceof PermitdException error && error.kind().equals(kind);
    }

    /** Returns what to throw in the caller's thread for a future that has failed. */
    static RuntimeException unchecked(Throwable cause) {
        return cause instanceof PermitdException error ? error.copy() : new CompletionException(cause);
    }

    /** Waits through interrupts and keeps the thread's flag. The future must have a timeout. */
    static <T> T join(CompletableFuture<T> future) {
        try {
            return future.join();
        } catch (CompletionException e) {
            throw unchecked(e.getCause());
        }
    }

    /**
     * Ends a wait when it or a stage derived from it is completed from outside, as by
     * acquireAsync().thenApply(f).orTimeout(t, unit).
     */
    static final class Cancelling<T> extends CompletableFuture<T> {
        private final Cancelling<?> root;

        /** Is set in the root before a stage is completed, because that stage's callbacks delay the root's cancel. */
        private volatile boolean ending;

        /** The root is the first future of the chain, or null if this is the first. */
        Cancelling(Cancelling<?> root) {
            this.root = root == null ? this : root;
        }

        /** Completes the root with the call's result, unless the program has given up. Returns whether it did. */
        boolean offer(T value) {
            return !ending && complete(value);
        }

        @Override
        public <U> CompletableFuture<U> newIncompleteFuture() {
            return new Cancelling<>(root);
        }

        @Override
        public boolean cancel(boolean mayInterrupt) {
            return endWait(() -> super.cancel(mayInterrupt));
        }

        @Override
        public boolean complete(T value) {
            return endWait(() -> super.complete(value));
        }

        @Override
        public boolean completeExceptionally(Throwable error) {
            return endWait(() -> super.completeExceptionally(error));
        }

        private boolean endWait(BooleanSupplier completeStage) {
            root.ending = true;
            boolean completed = completeStage.getAsBoolean();
            if (!root.isDone()) {
                root.cancel(false);
            }
            return completed;
        }
    }
}
