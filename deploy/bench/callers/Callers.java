import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.Request;
import java.time.Duration;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;

/** The application of main.go, with the Java library. */
public final class Callers {
    private final ScheduledExecutorService timer = Executors.newSingleThreadScheduledExecutor();
    private final AtomicInteger grants = new AtomicInteger();
    private final List<Permitd> clients;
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
        Request waiting = Request.permits(1).limit(Integer.parseInt(args[2])).maxWait(wait);
        request = timeout.isZero() ? waiting : waiting.timeout(timeout);
    }

    public static void main(String[] args) throws InterruptedException {
        Callers callers = new Callers(args);
        Scanner orders = new Scanner(System.in);
        while (orders.hasNextLong()) {
            callers.atRate(orders.nextLong(), orders.nextLong());
            System.out.println(callers.grants.getAndSet(0));
        }
        List<Thread> closing =
                callers.clients.stream().map(c -> new Thread(c::close)).toList();
        closing.forEach(Thread::start);
        for (Thread thread : closing) {
            thread.join();
        }
        System.exit(0);
    }

    private void atRate(long perSecond, long millis) throws InterruptedException {
        long began = System.nanoTime();
        for (long done = 0, elapsed = 0; elapsed < millis; ) {
            Thread.sleep(2);
            elapsed = Math.min(TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began), millis);
            for (; done < perSecond * elapsed / 1000; done++) {
                Permitd client = clients.get(calls++ % clients.size());
                client.semaphore("work").acquireAsync(request).thenAccept(this::work);
            }
        }
    }

    private void work(Lease lease) {
        grants.incrementAndGet();
        timer.schedule(lease::releaseAsync, workMillis, TimeUnit.MILLISECONDS);
    }
}
