package io.github.permitd;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.UnaryOperator;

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
     *
     * <p>The JDK skips the function of a stage that is already complete, which could leave a lease renewed forever. So
     * the actions of whenComplete and handle always run, and a result that reaches no function is discarded.
     */
    static final class Cancelling<T> extends CompletableFuture<T> {
        private final Cancelling<?> root;

        /** Is set in the root before a stage is completed, because that stage's callbacks delay the root's cancel. */
        private volatile boolean ending;

        /** Gives back a result that the program never received. Only the root has it. */
        private final Consumer<? super T> discard;

        /** Counts the stages that the program has derived from this one. */
        private final AtomicInteger stages = new AtomicInteger();

        /** Makes the root, which is the first future of a chain. */
        Cancelling(Consumer<? super T> discard) {
            this.root = this;
            this.discard = discard;
        }

        private Cancelling(Cancelling<?> root) {
            this.root = root;
            this.discard = null;
        }

        /** Is whenComplete for the library's own use. It counts as no stage of the program. */
        void onEnd(BiConsumer<? super T, ? super Throwable> action) {
            super.whenComplete(action);
            stages.decrementAndGet();
        }

        /** Completes the root with the call's result, unless the program has given up. Returns whether it did. */
        boolean offer(T value) {
            return !ending && complete(value);
        }

        @Override
        public <U> CompletableFuture<U> newIncompleteFuture() {
            stages.incrementAndGet();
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

        @Override
        public <U> CompletableFuture<U> thenApply(Function<? super T, ? extends U> f) {
            return discardIfSkipped(take -> super.thenApply(value -> f.apply(take.apply(value))));
        }

        @Override
        public <U> CompletableFuture<U> thenApplyAsync(Function<? super T, ? extends U> f) {
            return discardIfSkipped(take -> super.thenApplyAsync(value -> f.apply(take.apply(value))));
        }

        @Override
        public <U> CompletableFuture<U> thenApplyAsync(Function<? super T, ? extends U> f, Executor executor) {
            return discardIfSkipped(take -> super.thenApplyAsync(value -> f.apply(take.apply(value)), executor));
        }

        @Override
        public <U> CompletableFuture<U> thenCompose(Function<? super T, ? extends CompletionStage<U>> f) {
            return discardIfSkipped(take -> super.thenCompose(value -> f.apply(take.apply(value))));
        }

        @Override
        public <U> CompletableFuture<U> thenComposeAsync(Function<? super T, ? extends CompletionStage<U>> f) {
            return discardIfSkipped(take -> super.thenComposeAsync(value -> f.apply(take.apply(value))));
        }

        @Override
        public <U> CompletableFuture<U> thenComposeAsync(
                Function<? super T, ? extends CompletionStage<U>> f, Executor executor) {
            return discardIfSkipped(take -> super.thenComposeAsync(value -> f.apply(take.apply(value)), executor));
        }

        @Override
        public CompletableFuture<Void> thenAccept(Consumer<? super T> f) {
            return discardIfSkipped(take -> super.thenAccept(value -> f.accept(take.apply(value))));
        }

        @Override
        public CompletableFuture<Void> thenAcceptAsync(Consumer<? super T> f) {
            return discardIfSkipped(take -> super.thenAcceptAsync(value -> f.accept(take.apply(value))));
        }

        @Override
        public CompletableFuture<Void> thenAcceptAsync(Consumer<? super T> f, Executor executor) {
            return discardIfSkipped(take -> super.thenAcceptAsync(value -> f.accept(take.apply(value)), executor));
        }

        @Override
        public CompletableFuture<T> whenComplete(BiConsumer<? super T, ? super Throwable> f) {
            return copyOf(super.whenComplete(f));
        }

        @Override
        public CompletableFuture<T> whenCompleteAsync(BiConsumer<? super T, ? super Throwable> f) {
            return copyOf(super.whenCompleteAsync(f));
        }

        @Override
        public CompletableFuture<T> whenCompleteAsync(BiConsumer<? super T, ? super Throwable> f, Executor executor) {
            return copyOf(super.whenCompleteAsync(f, executor));
        }

        @Override
        public <U> CompletableFuture<U> handle(BiFunction<? super T, Throwable, ? extends U> f) {
            return copyOf(super.handle(f));
        }

        @Override
        public <U> CompletableFuture<U> handleAsync(BiFunction<? super T, Throwable, ? extends U> f) {
            return copyOf(super.handleAsync(f));
        }

        @Override
        public <U> CompletableFuture<U> handleAsync(
                BiFunction<? super T, Throwable, ? extends U> f, Executor executor) {
            return copyOf(super.handleAsync(f, executor));
        }

        /** Returns a stage that follows the given one. Cancelling the copy leaves the original's action in place. */
        private <U> CompletableFuture<U> copyOf(CompletableFuture<U> stage) {
            Cancelling<U> copy = new Cancelling<>(root);
            ((Cancelling<U>) stage).onEnd(copy::settle);
            return copy;
        }

        private void settle(T value, Throwable error) {
            if (error == null) {
                super.complete(value);
            } else {
                super.completeExceptionally(error);
            }
        }

        /**
         * Derives a stage, and discards the root's result if its only stage ends before its function has begun.
         *
         * @param derive makes the stage, whose function must first pass its argument through the given operator
         */
        private <U> CompletableFuture<U> discardIfSkipped(Function<UnaryOperator<T>, CompletableFuture<U>> derive) {
            if (this != root) {
                return derive.apply(UnaryOperator.identity());
            }
            // Either the function or the end of the stage claims the result, so no work begins with a discarded lease.
            AtomicBoolean claimed = new AtomicBoolean();
            CompletableFuture<U> stage = derive.apply(value -> {
                if (claimed.getAndSet(true)) {
                    throw new CancellationException();
                }
                return value;
            });
            ((Cancelling<U>) stage).onEnd((ignored, failure) -> {
                boolean isSkipped = !claimed.getAndSet(true);
                if (isSkipped && stages.get() == 1) {
                    onEnd((value, error) -> discard.accept(value));
                }
            });
            return stage;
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
