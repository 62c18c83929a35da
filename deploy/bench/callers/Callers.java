import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.Request;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.Stream;

/** The application of main.go, with the Java library. */
public final class Callers {
    private final ScheduledExecutorService timer = Executors.newSingleThreadScheduledExecutor();
    private final AtomicInteger grants = new AtomicInteger();
    private final AtomicInteger failures = new AtomicInteger();
    private final List<Permitd> clients;
    private final Request timed;
    private final Request request;
    private final long workMillis;
    private int calls;

    private Callers(String[] args) {
        clients = Stream.generate(() -> Permitd.create(args[0]))
                .limit(Long.parseLong(args[1]))
                .toList();
        workMillis = Long.parseLong(args[3]);
        Duration wait = Duration.ofMillis(Long.parseLong(args[4]));
        Duration timeout = Duration.ofMillis(Long.parseLong(args[5]));
        Request waiting = Request.permits(1).maxWait(wait);
        timed = timeout.isZero() ? waiting : waiting.timeout(timeout);
        request = timed.limit(Integer.parseInt(args[2]));
    }

    public static void main(String[] args) throws InterruptedException {
        Callers callers = new Callers(args);
        Scanner orders = new Scanner(System.in);
        while (orders.hasNext()) {
            callers.obey(orders.next(), orders.nextLong(), orders.nextLong());
            System.out.println(callers.grants.getAndSet(0) + " " + callers.failures.getAndSet(0));
        }
        List<Thread> closing =
                callers.clients.stream().map(c -> new Thread(c::close)).toList();
        closing.forEach(Thread::start);
        for (Thread thread : closing) {
            thread.join();
        }
        System.exit(0);
    }

    private void obey(String verb, long count, long millis) throws InterruptedException {
        switch (verb) {
            case "arrive" -> arrive(count, millis);
            case "pace" -> pace(count, millis);
            case "queue" -> queue(count, millis);
            case "lag" -> lag(count);
            default -> throw new IllegalArgumentException("unknown order " + verb);
        }
    }

    private <T> CompletableFuture<T> counted(CompletableFuture<T> call) {
        return call.whenComplete((result, error) -> (error == null ? grants : failures).incrementAndGet());
    }

    private void arrive(long perSecond, long millis) throws InterruptedException {
        long began = System.nanoTime();
        for (long done = 0, elapsed = 0; elapsed < millis; ) {
            Thread.sleep(2);
            elapsed = Math.min(TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began), millis);
            for (; done < perSecond * elapsed / 1000; done++) {
                Permitd client = clients.get(calls++ % clients.size());
                counted(client.semaphore("work").acquireAsync(request)).thenAccept(this::work);
            }
        }
    }

    private void work(Lease lease) {
        timer.schedule(lease::releaseAsync, workMillis, TimeUnit.MILLISECONDS);
    }

    private void pace(long callers, long millis) throws InterruptedException {
        long end = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(millis);
        Request paced = timed.rate(callers + "/s");
        Runnable caller = () -> {
            while (System.nanoTime() < end) {
                counted(clients.get(0).semaphore("paced").consumeAsync(paced))
                        .exceptionally(failure -> null)
                        .join();
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(workMillis));
            }
        };
        List<Thread> threads =
                Stream.generate(() -> new Thread(caller)).limit(callers).toList();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
    }

    private void queue(long jobs, long millis) {
        for (long i = 0; i < jobs; i++) {
            clients.get(0)
                    .semaphore("jobs")
                    .acquireAsync(Request.permits(1).limit(4))
                    .thenAccept(lease -> {
                        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(millis));
                        lease.releaseAsync();
                    });
        }
    }

    private static void lag(long threads) {
        Runnable compute = () -> {
            while (true) {
                Thread.onSpinWait();
            }
        };
        Stream.generate(() -> new Thread(compute)).limit(threads).forEach(Thread::start);
    }
}
