package io.github.permitd;

import java.lang.reflect.Field;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;

/** The cases of RuntimeCases that need a server, and also the library's inner classes. */
public final class InnerCases {
    private InnerCases() {}

    /** Runs all cases against the server at this URL. */
    public static void run(String url, String token) throws Exception {
        aStepOfTheWallClockIsNoOutage(new Servers(url, Token.of(token), List.of(), null, null));
        aTaskOutlastsAShortageOfThreads();
    }

    private static void aStepOfTheWallClockIsNoOutage(Servers servers) {
        AtomicLong step = new AtomicLong();
        Clock clock = new SystemClock(() -> System.currentTimeMillis() + step.get());
        Channel channel = new Channel(servers, clock, new Warnings());
        Request one = Request.permits(1).limit(1).ttl(Duration.ofHours(1));
        channel.submit(Lease.class, "steps", one).join();

        Request stepping = one.maxWait(Duration.ofSeconds(2)).onWaiting(waiting -> step.set(60_000));
        Throwable error = channel.submit(Lease.class, "steps", stepping)
                .handle((lease, thrown) -> thrown)
                .join();

        assert Futures.hasKind(error, ErrorKind.NO_PERMIT) : "got " + error + ", want no_permit";
        channel.close().join();
    }

    /** More tasks block than the pool has idle threads, and its first two new threads cannot start. */
    private static void aTaskOutlastsAShortageOfThreads() throws Exception {
        Field field = Threads.class.getDeclaredField("WORKERS");
        field.setAccessible(true);
        ThreadPoolExecutor workers = (ThreadPoolExecutor) field.get(null);
        AtomicInteger failures = new AtomicInteger(2);
        workers.setThreadFactory(task -> {
            if (failures.getAndDecrement() > 0) {
                throw new OutOfMemoryError("unable to create native thread");
            }
            return Threads.daemon(task);
        });

        int tasks = workers.getPoolSize() + 2;
        AtomicInteger started = new AtomicInteger();
        CompletableFuture<Void> allStarted = new CompletableFuture<>();
        for (int i = 0; i < tasks; i++) {
            Futures.POOL.execute(() -> {
                if (started.incrementAndGet() == tasks) {
                    allStarted.complete(null);
                }
                allStarted.join();
            });
        }

        allStarted.join();
        assert failures.get() < 0 : "no thread has failed to start, want two";
    }
}
