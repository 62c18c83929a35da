package io.github.permitd.spring;

import io.github.permitd.ErrorKind;
import io.github.permitd.Lease;
import io.github.permitd.Limiting;
import io.github.permitd.Permitd;
import io.github.permitd.PermitdException;
import io.github.permitd.Request;
import io.github.permitd.spring.Admission.Part;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;

/**
 * Asks permitd for all methods that share a limit's name. A call that finds no server starts an outage. During an
 * outage no call asks, and a probe looks for a server instead. It is safe for concurrent use.
 */
final class Limiter {
    static final System.Logger LOG = System.getLogger(Limit.class.getPackageName());

    /** What all limits of one name must agree on. The rate is "" and the concurrency is 0 if there is none. */
    record Options(String name, String rate, int concurrency, Duration unavailableAfter, boolean failOpen) {}

    /** What one call asks of one limit. */
    record Ask(String semaphore, Request request, Duration maxWait, boolean takesLease, boolean isEstimate) {}

    private final Supplier<Permitd> client;
    private final Options options;
    private final Set<String> warned = ConcurrentHashMap.newKeySet();

    /** Has the error that began the outage, or null. */
    private final AtomicReference<PermitdException> outage = new AtomicReference<>();

    /** Counts this process's calls by semaphore, also before an outage. Only a concurrency with failOpen needs that. */
    private final Map<String, Integer> running = new HashMap<>();

    Limiter(Supplier<Permitd> client, Options options) {
        this.client = client;
        this.options = options;
    }

    Options options() {
        return options;
    }

    /** Returns what to ask the server for, apart from a cost. */
    Request request(Duration maxWait) {
        Request request =
                Limiting.mark(Request.permits(1).maxWait(maxWait), options.unavailableAfter, !options.failOpen);
        request = options.rate.isEmpty() ? request : request.rate(options.rate);
        return options.concurrency == 0 ? request : request.limit(options.concurrency);
    }

    /** Admits a call, or throws the client's error. The caller must pass the result to {@link #release}. */
    Part admit(Ask ask) throws InterruptedException {
        PermitdException error = outage.get();
        if (error == null) {
            try {
                return askServer(ask);
            } catch (PermitdException e) {
                note(e);
                error = e;
            }
        }
        if (!options.failOpen || !error.isUnavailable()) {
            throw error;
        }
        if (countsLocally()) {
            awaitLocalRoom(ask);
        }
        return new Part(this, ask.semaphore, ask.isEstimate, null, Map.of());
    }

    private Part askServer(Ask ask) throws InterruptedException {
        var semaphore = client.get().semaphore(ask.semaphore);
        if (!ask.takesLease) {
            return new Part(
                    this,
                    ask.semaphore,
                    false,
                    null,
                    semaphore.consume(ask.request).budgets());
        }
        Lease lease = semaphore.acquire(ask.request);
        if (countsLocally()) {
            synchronized (running) {
                running.merge(ask.semaphore, 1, Integer::sum);
            }
        }
        return new Part(this, ask.semaphore, ask.isEstimate, lease, lease.budgets());
    }

    void release(Part part, boolean usedFollows) {
        if (countsLocally()) {
            synchronized (running) {
                running.compute(part.semaphore(), (_, count) -> count == 1 ? null : count - 1);
                running.notifyAll();
            }
        }
        if (part.lease() != null) {
            Limiting.release(part.lease(), usedFollows);
        }
    }

    private boolean countsLocally() {
        return options.failOpen && options.concurrency > 0;
    }

    private void awaitLocalRoom(Ask ask) throws InterruptedException {
        long deadline = System.nanoTime() + ask.maxWait.toNanos();
        synchronized (running) {
            while (running.getOrDefault(ask.semaphore, 0) >= options.concurrency) {
                long left = deadline - System.nanoTime();
                if (left <= 0) {
                    throw new PermitdException(ErrorKind.NO_PERMIT, "this instance has no room in the outage");
                }
                TimeUnit.NANOSECONDS.timedWait(running, left);
            }
            running.merge(ask.semaphore, 1, Integer::sum);
        }
    }

    private void note(PermitdException error) {
        if (error.isUnavailable() && outage.compareAndSet(null, error)) {
            warn((options.failOpen ? "fails open" : "answers 503") + ", because permitd is unavailable: "
                    + error.detail());
            Thread.startVirtualThread(this::probe);
        } else if (error.kind().equals(ErrorKind.TOO_MANY_SEMAPHORES)) {
            warnOnce("refuses new users, and needs a template for " + options.name + "/*");
        }
    }

    /**
     * Asks for a name that no user has, until a server answers or the client is closed. Even a refusal is an answer.
     */
    private void probe() {
        Request peek = Limiting.mark(Request.permits(1).peek(), options.unavailableAfter, true);
        PermitdException error;
        do {
            var answer = client.get().semaphore(options.name + "/").consumeAsync(peek);
            error = answer.handle((_, e) -> e instanceof PermitdException known ? known : null)
                    .join();
        } while (error != null && error.isUnavailable());
        outage.set(null);
        if (error == null || !error.kind().equals(ErrorKind.CLOSED)) {
            warn("finds permitd available again");
        }
    }

    void warnOnce(String text) {
        if (warned.add(text)) {
            warn(text);
        }
    }

    private void warn(String text) {
        LOG.log(Level.WARNING, "The limit " + options.name + " " + text);
    }
}
