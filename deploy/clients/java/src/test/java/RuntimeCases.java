import com.sun.net.httpserver.HttpServer;
import io.github.permitd.InnerCases;
import io.github.permitd.Lease;
import io.github.permitd.LeaseLostException;
import io.github.permitd.Permitd;
import io.github.permitd.PermitdException;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import io.github.permitd.Waiting;
import java.io.File;
import java.lang.ref.WeakReference;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.URI;
import java.net.URLClassLoader;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.KeyStore;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.logging.Logger;
import java.util.stream.Stream;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * What only a Java client can get wrong. java_test.go runs this with assertions on and a server; it must exit by
 * itself.
 */
final class RuntimeCases {
    private static final String URL = System.getenv("URL");
    private static final Request ONE = Request.permits(1);
    private static final Duration LONG = Duration.ofSeconds(60);
    private static final Logger LOG = Logger.getLogger("io.github.permitd");
    private static final List<String> LOGGED = new CopyOnWriteArrayList<>();
    private static final Permitd PERMITS = connect(URL);

    interface Action {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        LOG.setFilter(record -> !LOGGED.add(record.getMessage()));
        warmUp();
        limitsCanBeReadAndChanged();
        trySetPermitsChangesNothingThatExists();
        trySetPermitsWorksWithoutTheScopeRead();
        restCallsSendHeadersAndNameARedirect();
        aResizeWithoutAResponseMayHaveBeenApplied();
        everyOptionReachesTheServer();
        aTryDoesNotOvertake();
        anyThreadReleasesAndOnlyOnce();
        anInterruptAtTheGrantLeaksNothing();
        aCancelAtTheGrantLeaksNothing();
        aTimeoutOnADerivedStageEndsTheWait();
        aGrantDuringTheCallbacksOfACancelledStageIsUndone();
        aChainThatIsGivenUpClosesItsLeaseWhenTheWorkEnds();
        aLeaseWhoseOnlyStageIsSkippedIsClosed();
        aSkippedStageLeavesTheLeaseToAnotherStage();
        callbacksMayBlockAndThrow();
        aLossIsSignalledAndThrown();
        onLostIsDoneOnceTheLeaseIsLost();
        aCallerOfOnLostSilencesNoOther();
        anInterruptedHolderKeepsTheKeyOfFinishedWork();
        noCallNeedsTheCommonPool();
        aCallbackCannotEndTheLeaseOfTheNextHolder();
        aHugeResponseIsCutOff();
        exceptionsCanBeMadeInTests();
        aLeaseTimeEndsAForgottenLease();
        badInputFailsItsOwnCallOnly();
        anOutageIsLoggedOnceAndIsNoEmptyResult();
        anEmptyTrustStoreFailsAtOnce();
        loopbackSkipsTheProxy();
        aReleasePassesACrowdOfAcquires();
        aClosedClientSendsNoMoreAcquires();
        renewalsThatWaitedForAPausedJvmCount();
        closeFreesTheThreadsAndTheClassLoaderOfAWebApplication();
        InnerCases.run(URL, System.getenv("TOKEN"));
        theJvmExitsWithALeaseAWaiterAndASilentServer();
    }

    /**
     * A JVM's first HTTPS request takes seconds of CPU time. On a busy machine that exceeds the library's timeout, so
     * this one has none.
     */
    private static void warmUp() throws Exception {
        HttpRequest request =
                HttpRequest.newBuilder(URI.create(URL + "/healthz")).build();
        HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString());
    }

    static void limitsCanBeReadAndChanged() {
        RemoteSemaphore s = connect(System.getenv("DEAD_URL") + "," + URL).semaphore("ci/a b+c&\u20ac");
        refused("unknown_semaphore", s::availablePermits);
        refused("unknown_semaphore", connect(URL).semaphore("x".repeat(201))::availablePermits);
        assert s.trySetPermits(3) && !s.trySetPermits(9);
        s.addPermits(4);
        s.addPermits(0);
        s.addPermits(-2);
        assert s.availablePermits() == 5;
        thrown(PermitdException.class, () -> s.addPermits(-5));
        try (Lease two = s.tryAcquire(2).orElseThrow();
                Lease rest = s.drainPermits().orElseThrow()) {
            assert two.slots().size() == 2
                    && rest.slots().size() == 3
                    && s.drainPermits().isEmpty();
            s.setPermits(1);
            assert s.availablePermits() == 0;
        }
        assert s.availablePermits() == 1;
        refused("unauthenticated", Permitd.create(URL).semaphore("a")::availablePermits);
    }

    static void trySetPermitsChangesNothingThatExists() throws Exception {
        List<Boolean> inTurn = List.of(1, 2, 3).stream()
                .map(program -> connect(URL).semaphore("turns").trySetPermits(5))
                .toList();
        assert inTurn.equals(List.of(true, false, false)) : "got " + inTurn + ", want true only for the first";

        HttpRequest template = HttpRequest.newBuilder(URI.create(URL + "/v1/templates/api-*"))
                .header("Authorization", "Bearer " + System.getenv("TOKEN"))
                .header("Content-Type", "application/json")
                .PUT(HttpRequest.BodyPublishers.ofString("{\"limit\":2,\"hold_max\":\"1m\"}"))
                .build();
        HttpResponse<String> answer = HttpClient.newHttpClient().send(template, HttpResponse.BodyHandlers.ofString());
        assert answer.statusCode() == 201 : answer.body();
        RemoteSemaphore s = PERMITS.semaphore("api-acme");
        assert !s.trySetPermits(2) && !PERMITS.semaphore("turns").trySetPermits(9); // Neither is worth a warning.
        assert !s.trySetPermits(50) && !PERMITS.semaphore("api-beta").trySetPermits(50)
                : "got true under a template, want false";
        assert s.availablePermits() == 2 : "got " + s.availablePermits() + " permits, want the template's 2";
        awaitLog(() -> LOGGED.toString()
                .contains("trySetPermits(50) changed nothing, because the template api-* sets the limit 2"));
        s.setPermits(50);
        assert s.availablePermits() == 50
                : "got " + s.availablePermits() + " permits after the warning's advice, want 50";
        assert LOGGED.stream().filter(line -> line.contains("trySetPermits")).count() == 1
                : "want one warning, got " + LOGGED;
    }

    static void trySetPermitsWorksWithoutTheScopeRead() {
        RemoteSemaphore s = Permitd.builder()
                .url(URL)
                .token(System.getenv("OPERATE_TOKEN"))
                .build()
                .semaphore("unread");
        refused("forbidden", s::availablePermits);
        assert s.trySetPermits(3) && !s.trySetPermits(4) : "want true for a new name, and then false";
    }

    static void restCallsSendHeadersAndNameARedirect() throws Exception {
        List<String> secrets = new CopyOnWriteArrayList<>();
        HttpServer proxy = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        proxy.createContext("/", exchange -> {
            secrets.add(exchange.getRequestHeaders().getFirst("Access-Secret"));
            exchange.getResponseHeaders().set("Location", URL + "/moved?state=s3c");
            exchange.sendResponseHeaders(301, -1);
            exchange.close();
        });
        proxy.start();
        String address = "127.0.0.1:" + proxy.getAddress().getPort();
        try (Permitd client = Permitd.builder()
                .url(address)
                .headers(Map.of("Access-Secret", "s3c"))
                .build()) {
            PermitdException error =
                    refused("unreachable", () -> client.semaphore("db").trySetPermits(1));
            assert error.detail().contains("redirected to " + URL + "/moved;")
                    : "got " + error + ", want the new address";
            assert !error.isUnavailable() : "got an outage, want none";
            assert secrets.equals(List.of("s3c")) : "got " + secrets + ", want s3c";
        } finally {
            proxy.stop(0);
        }
    }

    /** The proxy answers a change with the status that is the semaphore's name, and hangs up if that is 0. */
    static void aResizeWithoutAResponseMayHaveBeenApplied() throws Exception {
        HttpServer proxy = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        proxy.createContext("/", exchange -> {
            exchange.getRequestBody().readAllBytes();
            int status = Integer.parseInt(exchange.getRequestURI().getQuery().replace("name=", ""));
            if (exchange.getRequestMethod().equals("GET")) {
                exchange.sendResponseHeaders(200, 0);
                exchange.getResponseBody().write("{\"rev\":1}".getBytes(StandardCharsets.UTF_8));
            } else if (status != 0) {
                exchange.sendResponseHeaders(status, -1);
            }
            exchange.close();
        });
        proxy.start();
        try (Permitd client = Permitd.create("127.0.0.1:" + proxy.getAddress().getPort())) {
            Map.of("0", true, "504", true, "403", false).forEach((status, want) -> {
                PermitdException error =
                        refused("unreachable", () -> client.semaphore(status).addPermits(5));
                assert error.detail().contains("may have been applied") == want && error.isUnavailable() == want
                        : "got " + error + ", want an outage with a warning: " + want;
            });
        } finally {
            proxy.stop(0);
        }
    }

    static void everyOptionReachesTheServer() throws Exception {
        RemoteSemaphore s = PERMITS.semaphore("z");
        Request request = Request.permits(2)
                .also("a", 1)
                .limit(2)
                .holder("anna")
                .priority(1)
                .key("k")
                .ttl(Duration.ofHours(1));
        Lease first = s.acquire(request.maxWait(Duration.ofSeconds(Long.MAX_VALUE)));
        assert first.slots().equals(List.of(0, 1))
                && first.permits().size() == 2
                && first.holder().equals("anna");
        assert first.validity().toMinutes() > 5;
        String place = refused("no_permit", () -> s.acquire(ONE.maxWait(Duration.ofMillis(50))))
                .field("place")
                .orElseThrow();
        try (Lease second = s.acquire(request.takeOver())) {
            assert second.id().equals(first.id())
                    && first.onLost().get().reason().equals("moved");
        }
        s.acquire(ONE.place(place)).close();
    }

    static void aTryDoesNotOvertake() throws Exception {
        RemoteSemaphore s = declare("fair", 2);
        Lease first = s.acquire();
        CompletableFuture<Lease> both = queued(s, Request.permits(2));
        assert s.tryAcquire().isEmpty() && s.tryAcquire(Duration.ofMillis(10)).isEmpty();
        assert !refused("no_permit", s::consume).retryAfter().isZero();
        assert s.getQueueLength() == 1 : "got " + s.getQueueLength() + " waiters, want 1";
        first.close();
        both.get().close();
        assert s.getQueueLength() == 0 : "got " + s.getQueueLength() + " waiters, want 0";
    }

    static void anyThreadReleasesAndOnlyOnce() throws Exception {
        RemoteSemaphore s = declare("threads", 1);
        Lease lease = s.acquire();
        CompletableFuture.runAsync(() -> {
                    Thread.currentThread().interrupt();
                    lease.close();
                    assert Thread.interrupted();
                })
                .get();
        lease.close();
        assert s.availablePermits() == 1
                && lease.validity().isZero()
                && !lease.onLost().isDone();
    }

    static void anInterruptAtTheGrantLeaksNothing() throws Exception {
        RemoteSemaphore s = declare("interrupts", 1);
        raceTheGrant(s, nanos -> {
            CompletableFuture<Boolean> gaveUp = new CompletableFuture<>();
            Thread thread = new Thread(() -> {
                try {
                    s.acquire().close();
                    gaveUp.complete(false);
                } catch (InterruptedException e) {
                    gaveUp.complete(true);
                }
            });
            thread.start();
            LockSupport.parkNanos(nanos);
            thread.interrupt();
            return gaveUp.join();
        });
    }

    static void aCancelAtTheGrantLeaksNothing() throws Exception {
        RemoteSemaphore s = declare("cancels", 1);
        raceTheGrant(s, nanos -> {
            CompletableFuture<Optional<Lease>> future = s.tryAcquireAsync(LONG);
            LockSupport.parkNanos(nanos);
            if (!future.cancel(true)) {
                future.join().orElseThrow().close();
            }
            return future.isCancelled();
        });
    }

    static void aChainThatIsGivenUpClosesItsLeaseWhenTheWorkEnds() throws Exception {
        RemoteSemaphore s = declare("chains", 1);
        List<Consumer<CompletableFuture<?>>> waysToGiveUp =
                List.of(chain -> chain.cancel(true), chain -> chain.orTimeout(1, TimeUnit.MILLISECONDS));
        for (Consumer<CompletableFuture<?>> giveUp : waysToGiveUp) {
            CompletableFuture<Lease> held = new CompletableFuture<>();
            CompletableFuture<Void> work = new CompletableFuture<>();
            CompletableFuture<Void> chain = s.acquireAsync()
                    .thenCompose(lease -> {
                        held.complete(lease);
                        return work;
                    })
                    .whenComplete((result, error) -> held.join().close());
            held.join();

            giveUp.accept(chain);
            thrown(RuntimeException.class, chain::join);

            assert s.tryAcquire().isEmpty() : "the lease has ended before the work";
            work.complete(null);
            s.tryAcquire(LONG).orElseThrow().close();
        }
    }

    static void aLeaseWhoseOnlyStageIsSkippedIsClosed() throws Exception {
        RemoteSemaphore s = declare("skipped", 1);
        CompletableFuture<Runnable> queuedTask = new CompletableFuture<>();
        CompletableFuture<Void> stage = s.acquireAsync().thenAcceptAsync(Lease::close, queuedTask::complete);
        queuedTask.join();

        stage.cancel(true);
        s.tryAcquire(LONG).orElseThrow().close();

        CompletableFuture<Void> rejected = s.tryAcquireAsync(LONG).thenAcceptAsync(Optional::orElseThrow, task -> {
            throw new RejectedExecutionException();
        });
        thrown(RuntimeException.class, rejected::join);
        s.tryAcquire(LONG).orElseThrow().close();
    }

    static void aSkippedStageLeavesTheLeaseToAnotherStage() throws Exception {
        RemoteSemaphore s = declare("two-stages", 1);
        CompletableFuture<Lease> acquired = s.acquireAsync();
        Lease lease = acquired.thenApply(granted -> granted).join();

        acquired.thenAcceptAsync(Lease::close, task -> {}).cancel(true);

        assert s.tryAcquire().isEmpty() : "the lease of the other stage has ended";
        lease.close();
    }

    /**
     * Moves the moment of giving up towards that of the grant, whatever the machine's speed, until each has come first
     * 50 times.
     */
    private static void raceTheGrant(RemoteSemaphore s, Function<Long, Boolean> givesUpAfter) throws Exception {
        long nanos = 1_000_000;
        long began = System.nanoTime();
        for (int[] wins = {0, 0}; Math.min(wins[0], wins[1]) < 50; ) {
            assert System.nanoTime() - began < 3 * LONG.toNanos()
                    : "timed out after " + wins[0] + " grants and " + wins[1] + " give-ups";
            boolean gaveUp = givesUpAfter.apply(nanos);
            wins[gaveUp ? 1 : 0]++;
            nanos = gaveUp ? nanos * 5 / 4 + 1000 : nanos * 4 / 5;
            s.tryAcquire(LONG).orElseThrow().close();
        }
    }

    /** The key is free again only if the grant was undone. After a mere release, it would get lease_released. */
    static void aGrantDuringTheCallbacksOfACancelledStageIsUndone() throws Exception {
        RemoteSemaphore s = declare("slow stages", 1);
        Request keyed = ONE.key("slow stage");
        Lease first = s.acquire();
        CompletableFuture<Void> stage = queued(s, keyed).thenAccept(Lease::close);
        CompletableFuture<Optional<Lease>> next = stage.handle((done, error) -> {
            first.close();
            return s.tryAcquireAsync(LONG).join();
        });

        stage.cancel(true);

        assert next.join().isPresent() : "the cancelled call has kept its permit";
        next.join().orElseThrow().close();
        s.acquire(keyed).close();
    }

    static void aTimeoutOnADerivedStageEndsTheWait() throws Exception {
        RemoteSemaphore s = declare("stages", 1);
        Lease first = s.acquire();
        CompletableFuture<Lease> future = queued(s, ONE);
        CompletableFuture<Void> stage =
                future.thenApply(lease -> lease).thenAccept(Lease::close).orTimeout(1, TimeUnit.MILLISECONDS);
        assert thrown(ExecutionException.class, stage::get).getCause() instanceof TimeoutException;
        thrown(CancellationException.class, () -> future.get(LONG.toSeconds(), TimeUnit.SECONDS));
        assert future.isCancelled();
        first.close();
        s.tryAcquire(LONG).orElseThrow().close();
    }

    static void callbacksMayBlockAndThrow() throws Exception {
        RemoteSemaphore s = declare("callbacks", 1);
        Lease first = s.acquire();
        s.acquireAsync(ONE.onWaiting(waiting -> {
                    first.close();
                    throw new IllegalStateException("a bug in the program");
                }))
                .thenAccept(Lease::close)
                .get();
        awaitLog(() -> LOGGED.toString().contains("a bug in the program"));
    }

    static void aLossIsSignalledAndThrown() throws Exception {
        RemoteSemaphore s = declare("losses", 1);
        Lease old = s.acquire(ONE.supersede("main"));
        Permitd other = connect(URL);
        CompletableFuture<Lease> next = other.semaphore("losses").acquireAsync(ONE.supersedeHolders("main"));
        assert old.onLost().get().reason().equals("revoked") && !next.isDone();
        thrown(LeaseLostException.class, () -> {
            try (old) {
                old.check();
                assert false;
            }
        });
        next.get().check();
        other.close();
        assert next.get().onLost().get().reason().equals("released") && s.availablePermits() == 1;
        refused("closed", other.semaphore("losses")::acquire);
        refused("closed", other.semaphore("losses")::availablePermits);
    }

    static void onLostIsDoneOnceTheLeaseIsLost() throws Exception {
        Permitd client = connect(URL);
        Lease lease = client.semaphore("polls").acquire(ONE.limit(1));

        client.close();

        long pending = Stream.generate(lease::onLost)
                .limit(1000)
                .filter(future -> !future.isDone())
                .count();
        assert pending == 0 : "got " + pending + " pending futures, want none";
    }

    static void aCallerOfOnLostSilencesNoOther() throws Exception {
        Permitd client = connect(URL);
        Lease lease = client.semaphore("polls").acquire(ONE.limit(1));
        List<CompletableFuture<LeaseLostException>> listeners = new CopyOnWriteArrayList<>();
        for (int i = 0; i < 50; i++) {
            listeners.add(lease.onLost());
            lease.onLost().cancel(true);
            lease.onLost().complete(null);
            thrown(ExecutionException.class, lease.onLost().orTimeout(1, TimeUnit.NANOSECONDS)::get);
        }

        client.close();

        for (CompletableFuture<LeaseLostException> listener : listeners) {
            assert listener.get().reason().equals("released") : "got " + listener.get() + ", want the loss released";
        }
    }

    static void anInterruptedHolderKeepsTheKeyOfFinishedWork() throws Exception {
        RemoteSemaphore s = declare("interruptedholder", 1);
        Request job = ONE.key("interrupted holder");
        Lease interrupted = s.acquire(job);
        interrupted.markFinished();
        Thread.currentThread().interrupt();
        interrupted.close();
        assert Thread.interrupted() : "got the interrupt cleared, want it kept";

        String kind = thrown(PermitdException.class, () -> s.acquire(job)).kind();
        assert kind.equals("lease_released") : "got " + kind + ", want lease_released";
    }

    /** All threads of the pool sleep, and more tasks wait behind them. The second client finds no server. */
    static void noCallNeedsTheCommonPool() throws Exception {
        var gate = new java.util.concurrent.Semaphore(0);
        int tasks = ForkJoinPool.getCommonPoolParallelism() + 100;
        for (int i = 0; i < tasks; i++) {
            CompletableFuture.runAsync(gate::acquireUninterruptibly);
        }
        try (Permitd client = connect(URL);
                Permitd misled = connect(URL + "/wrong")) {
            RemoteSemaphore s = client.semaphore("commonpool");
            assert s.trySetPermits(1) : "got an existing semaphore, want a new one";
            s.acquire(ONE.timeout(LONG)).close();
            String refusal = thrown(
                            PermitdException.class, () -> misled.semaphore("x").acquire(ONE.timeout(LONG)))
                    .detail();
            assert refusal.contains("404") : "got " + refusal + ", want the status of the handshake";
        } finally {
            gate.release(tasks);
        }
    }

    static void aCallbackCannotEndTheLeaseOfTheNextHolder() throws Exception {
        RemoteSemaphore s = declare("takeover", 1);
        Lease old = s.acquire(ONE.key("job"));
        CompletableFuture<Void> callback = old.onLost().thenRun(old::close);

        try (Lease next =
                connect(URL).semaphore("takeover").acquire(ONE.key("job").takeOver())) {
            thrown(ExecutionException.class, callback::get);

            assert s.tryAcquire().isEmpty() : "got a free permit, want it held by " + next;
        }
    }

    /** The JDK would read the whole body, of a refused handshake and of a REST call. */
    static void aHugeResponseIsCutOff() throws Exception {
        HttpServer download = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        download.createContext("/", exchange -> {
            exchange.sendResponseHeaders(200, 0);
            for (int megabytes = 0; megabytes < 64; megabytes++) {
                exchange.getResponseBody().write(new byte[1 << 20]);
            }
            exchange.close();
        });
        download.start();
        try (Permitd client =
                Permitd.create("127.0.0.1:" + download.getAddress().getPort())) {
            RemoteSemaphore s = client.semaphore("db");
            for (Action call : List.<Action>of(s::acquire, s::availablePermits)) {
                PermitdException error = refused("unreachable", call);
                assert error.detail().contains("too large") && !error.isUnavailable()
                        : "got " + error + ", want it rejected as too large";
            }
        } finally {
            download.stop(0);
        }
    }

    static void exceptionsCanBeMadeInTests() {
        assert new PermitdException("unreachable", "a test").isUnavailable() : "got no outage, want one";
        assert !new PermitdException("no_permit", "a test").isUnavailable() : "got an outage, want none";
        String message = new LeaseLostException("expired", "a test").getMessage();
        assert message.equals("the lease was lost (expired): a test")
                : "got " + message + ", want the reason and the detail";
    }

    static void aLeaseTimeEndsAForgottenLease() throws Exception {
        RemoteSemaphore s = declare("lease-time", 1);
        Request brief = ONE.ttl(Duration.ofHours(1)).leaseTime(Duration.ofMillis(200));
        Lease first = s.acquire();
        CompletableFuture<Lease> waiter = queued(s, brief);
        Thread.sleep(300); // The time in the queue must not count.
        long began = System.nanoTime();
        first.close();
        Lease forgotten = waiter.get();
        assert forgotten.validity().toMillis() <= 200
                : "got the validity " + forgotten.validity() + ", want at most the leaseTime";
        try (Lease next = s.tryAcquire(ONE.leaseTime(Duration.ofSeconds(Long.MAX_VALUE)), LONG)
                .orElseThrow()) {
            long millis = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - began);
            assert millis >= 199 : "the permit came back after " + millis + " ms, want 200 or more";
            for (Action action : List.<Action>of(forgotten::check, forgotten::close)) {
                String reason = thrown(LeaseLostException.class, action).reason();
                assert reason.equals("expired") : "got " + reason + ", want expired";
            }
            assert forgotten.onLost().get().detail().contains("leaseTime")
                    : forgotten.onLost().get();
            next.check();
        }
        thrown(LeaseLostException.class, s.acquire(ONE.leaseTime(Duration.ofNanos(1)))::close);
        thrown(IllegalArgumentException.class, () -> ONE.leaseTime(Duration.ZERO));
        thrown(IllegalArgumentException.class, () -> ONE.leaseTime(Duration.ofMillis(-1)));
        s.tryAcquire(LONG).orElseThrow().close();
    }

    static void badInputFailsItsOwnCallOnly() throws Exception {
        RemoteSemaphore s = declare("input", 1);
        try (Lease lease = s.acquire()) {
            for (Action bad : List.<Action>of(
                    () -> s.acquire(0),
                    () -> s.acquire(ONE.holder("\ud83d")),
                    () -> s.acquire(ONE.also("input", 1)),
                    () -> lease.settle("tokens", -1),
                    () -> lease.settle("x".repeat(70_000), 1),
                    () -> lease.backoff(LONG.negated()),
                    () -> Permitd.builder().ca(Path.of("README.md")).url(URL).build())) {
                thrown(IllegalArgumentException.class, bad);
            }
            thrown(NullPointerException.class, () -> ONE.attribute("tenant", null));
            refused("bad_request", PERMITS.semaphore("a\nb")::acquire);
            lease.backoff(Duration.ofDays(1_000_000)); // the server refuses this, and the release goes without it
        }
        assert s.availablePermits() == 1;
    }

    static void anOutageIsLoggedOnceAndIsNoEmptyResult() throws Exception {
        String url = System.getenv("DEAD_URL") + "/outage";
        RemoteSemaphore s = connect(url).semaphore("a");
        for (int i = 0; i < 3; i++) {
            refused("unreachable", s::tryAcquire);
        }
        awaitLog(() -> LOGGED.stream().filter(line -> line.contains(url)).count() == 1);
    }

    static void anEmptyTrustStoreFailsAtOnce() throws Exception {
        KeyStore empty = KeyStore.getInstance("PKCS12");
        empty.load(null, null);
        TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(empty);
        SSLContext tls = SSLContext.getInstance("TLS");
        tls.init(null, trust.getTrustManagers(), null);
        refused(
                "unreachable",
                Permitd.builder().url(URL).sslContext(tls).build().semaphore("a")::acquire);
    }

    static void loopbackSkipsTheProxy() {
        URI dead = URI.create(System.getenv("DEAD_URL"));
        ProxySelector.setDefault(ProxySelector.of(new InetSocketAddress(dead.getHost(), dead.getPort())));
        declare("proxy", 1);
        connect(URL).semaphore("proxy").tryAcquire().orElseThrow().close();
    }

    /**
     * The frozen server stands for one that is busy. A try can get the permit only if the later release has passed it.
     */
    static void aReleasePassesACrowdOfAcquires() throws Exception {
        try (Permitd client = connect(URL)) {
            RemoteSemaphore s = client.semaphore("crowd");
            Lease lease = s.acquire(ONE.limit(1));

            shell("kill -STOP $0", System.getenv("SERVER_PID"));
            List<CompletableFuture<Optional<Lease>>> tries =
                    Stream.generate(s::tryAcquireAsync).limit(10_000).toList();
            lease.releaseAsync();
            shell("kill -CONT $0", System.getenv("SERVER_PID"));

            assert tries.stream().anyMatch(each -> each.join().isPresent()) : "no try got the permit, want one";
        }
    }

    /** The last acquire is still in the client when that is closed. If it were sent, it would take a lease over. */
    static void aClosedClientSendsNoMoreAcquires() throws Exception {
        Lease ofOtherClient = declare("unsent", 1).acquire(ONE.key("unsent"));
        Permitd client = connect(URL);
        RemoteSemaphore s = client.semaphore("closing");
        Lease lease = s.acquire(ONE.limit(1));
        shell("kill -STOP $0", System.getenv("SERVER_PID"));
        for (int i = 0; i < 10_000; i++) {
            s.tryAcquireAsync();
        }
        client.semaphore("unsent").acquireAsync(ONE.key("unsent").takeOver());

        CompletableFuture<Void> closed = CompletableFuture.runAsync(client::close);
        lease.onLost().join();
        shell("kill -CONT $0", System.getenv("SERVER_PID"));
        closed.join();

        ofOtherClient.close(); // This throws if the lease has moved.
    }

    static void renewalsThatWaitedForAPausedJvmCount() throws Exception {
        try (Lease lease = declare("pauses", 1).acquire(ONE.ttl(Duration.ofSeconds(3)))) {
            shell(
                    "kill -STOP $0; sleep 4; kill -CONT $0",
                    Long.toString(ProcessHandle.current().pid()));
            lease.check();
        }
    }

    /** Keeps its client in a static field, and gets a class loader of its own. */
    public static final class WebApplication implements Runnable {
        private static final Permitd CLIENT = Permitd.builder()
                .url(System.getenv("URL"))
                .token(System.getenv("TOKEN"))
                .build();

        @Override
        public void run() {
            RemoteSemaphore s = CLIENT.semaphore("redeployed");
            s.trySetPermits(2);
            s.acquireAsync(2).join().release(1);
            CLIENT.close();
        }
    }

    static void closeFreesTheThreadsAndTheClassLoaderOfAWebApplication() throws Exception {
        WeakReference<ClassLoader> loader = deployAndUndeploy();
        // An idle thread of an open client lasts for LONG, so half of that time must be enough.
        for (long began = System.nanoTime(); loader.get() != null; Thread.sleep(100)) {
            assert System.nanoTime() - began < LONG.toNanos() / 2
                    : "the class loader stays; the threads are "
                            + Thread.getAllStackTraces().keySet();
            System.gc();
        }
    }

    private static WeakReference<ClassLoader> deployAndUndeploy() throws Exception {
        List<java.net.URL> jars = new ArrayList<>();
        for (String jar : System.getProperty("java.class.path").split(File.pathSeparator)) {
            jars.add(Path.of(jar).toUri().toURL());
        }
        try (var loader = new URLClassLoader(jars.toArray(java.net.URL[]::new), ClassLoader.getPlatformClassLoader())) {
            Class<?> application = loader.loadClass(WebApplication.class.getName());
            ((Runnable) application.getConstructor().newInstance()).run();
            return new WeakReference<>(loader);
        }
    }

    static void theJvmExitsWithALeaseAWaiterAndASilentServer() throws Exception {
        RemoteSemaphore s = declare("exit", 1);
        s.acquire();
        queued(s, ONE);
        shell("kill -STOP $0", System.getenv("SERVER_PID"));
        assert Thread.getAllStackTraces().keySet().stream()
                        .filter(thread -> !thread.isDaemon())
                        .count()
                == 1;
    }

    private static Permitd connect(String url) {
        return Permitd.builder().url(url).token(System.getenv("TOKEN")).build();
    }

    private static RemoteSemaphore declare(String name, int limit) {
        assert PERMITS.semaphore(name).trySetPermits(limit);
        return PERMITS.semaphore(name);
    }

    private static CompletableFuture<Lease> queued(RemoteSemaphore s, Request request) {
        CompletableFuture<Waiting> waiting = new CompletableFuture<>();
        CompletableFuture<Lease> future = s.acquireAsync(request.onWaiting(waiting::complete));
        assert waiting.join().error().isEmpty();
        return future;
    }

    private static void shell(String script, String argument) throws Exception {
        assert new ProcessBuilder("sh", "-c", script, argument).start().waitFor() == 0;
    }

    private static void awaitLog(BooleanSupplier condition) throws InterruptedException {
        for (long began = System.nanoTime(); !condition.getAsBoolean(); Thread.sleep(10)) {
            assert System.nanoTime() - began < LONG.toNanos() : "timed out; the log has " + LOGGED;
        }
    }

    private static PermitdException refused(String kind, Action action) {
        PermitdException error = thrown(PermitdException.class, action);
        assert error.kind().equals(kind) : error;
        return error;
    }

    private static <T> T thrown(Class<T> type, Action action) {
        try {
            action.run();
        } catch (Exception e) {
            assert type.isInstance(e) : e;
            return type.cast(e);
        }
        throw new AssertionError("no " + type.getSimpleName());
    }
}
