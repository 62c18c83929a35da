package io.github.permitd;

import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/** The log of a client. It is safe for concurrent use. It writes on another thread, because a logger may block. */
final class Warnings {
    private static final int MAX_DISTINCT = 100;

    private final Set<String> logged = ConcurrentHashMap.newKeySet();

    static void log(String text) {
        Futures.POOL.execute(() -> write(text));
    }

    /** Returns a future to await, because the exit ends the thread that writes. It fails after a second. */
    static CompletableFuture<Void> logBeforeExit(String text) {
        return Futures.orTimeout(CompletableFuture.runAsync(() -> write(text), Futures.POOL), 1000);
    }

    private static void write(String text) {
        System.getLogger("io.github.permitd").log(System.Logger.Level.WARNING, text);
    }

    /** Logs a warning, unless this client has logged it before, or has logged too many. */
    void logOnce(String text) {
        if (logged.size() < MAX_DISTINCT && logged.add(text)) {
            log(text);
        }
    }
}
