package io.github.permitd;

import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;

/**
 * Lets the JVM's exit wait for the releases that the program has begun without waiting, since only daemon threads send
 * them. It releases nothing itself, and is safe for concurrent use.
 *
 * <p>A shutdown hook keeps the class loader of a web application from being collected. So the hook is added only at the
 * first such release, and is removed when the client is closed.
 */
final class ExitHook {
    private final Set<CompletableFuture<?>> releases = ConcurrentHashMap.newKeySet();
    private volatile Thread hook;
    private boolean removed;

    /** Makes the exit wait for a release. */
    void add(CompletableFuture<?> release) {
        releases.add(release);
        release.whenComplete((done, error) -> releases.remove(release));
        if (hook == null) {
            install();
        }
    }

    private synchronized void install() {
        if (hook != null || removed) {
            return;
        }
        hook = Threads.daemon(this::awaitReleases);
        try {
            Runtime.getRuntime().addShutdownHook(hook);
        } catch (IllegalStateException exiting) {
            // The exit has begun, and takes no more hooks.
        }
    }

    /** Removes the hook permanently. */
    synchronized void remove() {
        removed = true;
        try {
            if (hook != null) {
                Runtime.getRuntime().removeShutdownHook(hook);
            }
        } catch (IllegalStateException exiting) {
            // The hook is running already.
        }
    }

    private void awaitReleases() {
        CompletableFuture.allOf(releases.toArray(CompletableFuture<?>[]::new))
                .exceptionally(error -> null)
                .completeOnTimeout(null, Channel.RELEASE_TIMEOUT_MS, TimeUnit.MILLISECONDS)
                .join();
    }
}
