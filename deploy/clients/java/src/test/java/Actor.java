import com.google.gson.FieldNamingPolicy;
import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.gson.annotations.SerializedName;
import io.github.permitd.Balance;
import io.github.permitd.Consumed;
import io.github.permitd.HeldBy;
import io.github.permitd.Lease;
import io.github.permitd.LeaseLostException;
import io.github.permitd.Permitd;
import io.github.permitd.PermitdException;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import io.github.permitd.Waiting;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.reflect.Method;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** Drives the client for the conformance suite. deploy/clients/README.md has the protocol. */
final class Actor {
    private static final Gson GSON = new GsonBuilder()
            .setFieldNamingPolicy(FieldNamingPolicy.LOWER_CASE_WITH_UNDERSCORES)
            .create();
    private static final Map<String, CompletableFuture<Permitd>> CLIENTS = new HashMap<>();
    private static final Map<String, Actor> JOBS = new HashMap<>();

    record Order(
            String client,
            String as,
            String url,
            String token,
            String ca,
            String semaphore,
            List<String> anyOf,
            Options request,
            String work,
            boolean linger,
            boolean withhold,
            Map<String, Long> used,
            String backoff,
            int count,
            Map<String, String> headers,
            Probe probe,
            @SerializedName("do") String verb) {}

    record Options(
            String permits,
            Map<String, Integer> also,
            int limit,
            String rate,
            boolean peek,
            boolean refill,
            String ttl,
            Map<String, String> attributes,
            Map<String, Long> cost,
            String supersede,
            boolean supersedeHolders,
            @SerializedName("wait") String maxWait,
            String stay,
            String timeout,
            boolean releaseOnDisconnect,
            String key,
            boolean takeOver) {}

    private final Order order;
    private final Thread thread;
    private final CountDownLatch release = new CountDownLatch(1);
    private volatile Lease lease;

    private Actor(Order order, CompletableFuture<Permitd> client) {
        this.order = order;
        thread = new Thread(() -> run(client));
        thread.setDaemon(true);
    }

    public static void main(String[] args) {
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8))
                .lines()
                .forEach(line -> {
                    JsonObject json = JsonParser.parseString(line).getAsJsonObject();
                    obey(json.get("do").getAsString(), GSON.fromJson(json, Order.class));
                });
    }

    private static void obey(String verb, Order order) {
        Actor job = JOBS.get(order.as);
        switch (verb) {
            case "connect" ->
                CLIENTS.put(
                        order.client,
                        CompletableFuture.supplyAsync(
                                Permitd.builder()
                                        .url(order.url)
                                        .token(order.token)
                                        .headers(order.headers)
                                        .ca(order.ca == null ? null : Path.of(order.ca))::build,
                                Runnable::run));
            case "acquire", "consume", "probe" ->
                JOBS.computeIfAbsent(order.as, name -> new Actor(order, CLIENTS.get(order.client)))
                        .thread
                        .start();
            case "nest" -> {
                Stream.generate(() -> nest(CLIENTS.get(order.client).join()))
                        .limit(order.count)
                        .toList()
                        .forEach(CompletableFuture::join);
                tell(order, "released", Map.of());
            }
            case "cancel" -> job.thread.interrupt();
            case "fail" -> {
                job.lease.markUnfinished();
                job.release.countDown();
            }
            case "finish" -> {
                job.lease.markFinished();
                job.release.countDown();
            }
            case "release", "release_plainly" -> job.release.countDown();
            case "shrink" -> new Thread(() -> job.shrink(order.count)).start();
            case "settle" -> {
                orEmpty(order.used).forEach(job.lease::settle);
                Optional.ofNullable(order.backoff).map(Actor::duration).ifPresent(job.lease::backoff);
            }
            case "try_settle" -> {
                try {
                    orEmpty(order.used).forEach(job.lease::settle);
                    Optional.ofNullable(order.backoff).map(Actor::duration).ifPresent(job.lease::backoff);
                    tell(order, "succeeded", Map.of());
                } catch (IllegalStateException e) {
                    tell(order, "failed", Map.of("detail", describe(e)));
                }
            }
            case "close" -> {
                CLIENTS.get(order.client).join().close();
                tell(order, "closed", Map.of());
            }
            case "reset" -> {
                JOBS.values().forEach(each -> each.release.countDown());
                CLIENTS.values().forEach(client -> client.thenAccept(Permitd::close));
                JOBS.clear();
                CLIENTS.clear();
                tell(order, "closed", Map.of());
            }
            default -> throw new IllegalArgumentException(verb);
        }
    }

    private static CompletableFuture<Void> nest(Permitd client) {
        Request one = Request.permits(1).limit(10);
        return client.semaphore("jobs")
                .acquireAsync(one)
                .thenCompose(job -> client.semaphore("db")
                        .acquireAsync(one)
                        .thenCompose(Actor::release)
                        .thenCompose(released -> release(job)));
    }

    /** A release that is slow goes on. */
    private static CompletableFuture<Void> release(Lease lease) {
        return lease.releaseAsync()
                .exceptionallyCompose(error -> error.getCause() instanceof PermitdException e
                                && e.kind().equals("timeout")
                        ? CompletableFuture.completedFuture(null)
                        : CompletableFuture.failedFuture(error));
    }

    private static Map<String, Object> fieldsOf(HeldBy by, PermitdException refusal) {
        return Map.of(
                "id",
                by.id(),
                "holder",
                by.holder(),
                "principal",
                by.principal(),
                "age_ms",
                by.age().toMillis(),
                "uncollected",
                refusal.heldByUncollected());
    }

    private static Map<String, String> fieldsOf(PermitdException refusal) {
        String names = "status semaphore ahead ahead_total place cause budget share share_max most_ms retry_after_ms";
        Map<String, String> fields = new HashMap<>();
        for (String name : names.split(" ")) {
            refusal.field(name).ifPresent(value -> fields.put(name, value));
        }
        return fields;
    }

    private static Map<String, ?> remaining(Map<String, Balance> budgets) {
        return budgets.keySet().stream()
                .collect(Collectors.toMap(
                        name -> name,
                        name -> Map.of("remaining", budgets.get(name).remaining())));
    }

    private void run(CompletableFuture<Permitd> client) {
        try {
            if (order.verb.equals("probe")) {
                order.probe.run(client.join(), order.url, order.semaphore);
                tell(order, "succeeded", Map.of());
                return;
            }
            if (order.verb.equals("consume")) {
                Consumed consumed = client.join().semaphore(order.semaphore).consume(request(order.request));
                tell(order, "consumed", Map.of("cost", consumed.cost(), "budgets", remaining(consumed.budgets())));
                return;
            }
            if (order.withhold) {
                withhold(client.join().semaphore(order.semaphore));
            }
            Request request = request(order.request).onWaiting(this::waiting);
            try (Lease held = order.anyOf == null
                    ? client.join().semaphore(order.semaphore).acquire(request)
                    : client.join().acquireAny(order.anyOf, request)) {
                lease = held;
                work();
            }
            tell(order, "released", Map.of());
        } catch (LeaseLostException e) {
            tell(order, "lost", Map.of("reason", e.reason(), "detail", e.detail()));
        } catch (PermitdException e) {
            String kind = e.isUnavailable() && e.status() == 0 ? "unavailable" : e.kind();
            tell(
                    order,
                    lease == null ? "failed" : "unconfirmed",
                    Map.of(
                            "kind",
                            kind,
                            "unavailable",
                            e.isUnavailable(),
                            "detail",
                            describe(e),
                            "budgets",
                            remaining(e.budgets()),
                            "fields",
                            fieldsOf(e),
                            "held_by",
                            e.heldBy().map(by -> fieldsOf(by, e)).orElse(Map.of())));
        } catch (IOException | InterruptedException | ReflectiveOperationException | RuntimeException e) {
            tell(order, "failed", Map.of("detail", describe(e)));
        }
    }

    /** No program can pause the library between a grant and its delivery, so this enters that path by reflection. */
    private void withhold(RemoteSemaphore semaphore) throws InterruptedException, ReflectiveOperationException {
        Method discard = RemoteSemaphore.class.getDeclaredMethod("discard", Object.class);
        discard.setAccessible(true);
        Lease unused = semaphore.acquire(request(order.request).onWaiting(this::waiting));
        try {
            Thread.sleep(Long.MAX_VALUE);
        } finally {
            discard.invoke(null, unused);
        }
    }

    private void work() throws IOException, InterruptedException {
        write();
        tell(
                order,
                "granted",
                Map.of(
                        "id",
                        lease.id(),
                        "semaphore",
                        lease.semaphore(),
                        "fence",
                        lease.fence(),
                        "slots",
                        lease.slots(),
                        "slot_names",
                        lease.slotNames(),
                        "cost",
                        lease.cost(),
                        "budgets",
                        remaining(lease.budgets()),
                        "over_limit",
                        lease.overLimit()));
        lease.onLost().thenRun(order.linger ? () -> tell(order, "stopping", Map.of()) : release::countDown);
        while (!release.await(20, TimeUnit.MILLISECONDS)) {
            write();
        }
    }

    private void shrink(int count) {
        try {
            lease.release(count);
            tell(
                    order,
                    "shrunk",
                    Map.of(
                            "slots",
                            lease.slots(),
                            "slot_names",
                            lease.permits().get(0).slotNames()));
        } catch (RuntimeException e) {
            tell(order, "failed", Map.of("detail", describe(e)));
        }
    }

    private void write() throws IOException {
        if (order.work != null && (order.linger || !lease.validity().isZero())) {
            Files.writeString(
                    Path.of(order.work), lease.slots().get(0) + " " + lease.fence() + "\n", StandardOpenOption.APPEND);
        }
    }

    private void waiting(Waiting waiting) {
        waiting.error()
                .ifPresentOrElse(
                        error -> tell(order, "unreachable", Map.of("detail", describe(error))),
                        () -> tell(
                                order,
                                "waiting",
                                Map.of(
                                        "ahead",
                                        waiting.ahead(),
                                        "ahead_total",
                                        waiting.aheadTotal().orElseThrow(),
                                        "cause",
                                        waiting.cause(),
                                        "budget",
                                        waiting.budget())));
    }

    private static Request request(Options o) {
        if (o == null) {
            return Request.permits(1);
        }
        Request r = o.permits == null ? Request.permits(1) : Request.allFree();
        r = o.limit == 0 ? r : r.limit(o.limit);
        r = o.rate == null ? r : r.rate(o.rate);
        r = o.peek ? r.peek() : r;
        r = o.refill ? r.refill() : r;
        r = o.maxWait == null ? r : r.maxWait(duration(o.maxWait));
        r = o.stay == null ? r : r.stay(duration(o.stay));
        r = o.timeout == null ? r : r.timeout(duration(o.timeout));
        r = o.releaseOnDisconnect ? r.releaseOnDisconnect() : r;
        r = o.key == null ? r : r.key(o.key);
        r = o.takeOver ? r.takeOver() : r;
        r = o.ttl == null ? r : r.ttl(duration(o.ttl));
        r = o.supersede == null ? r : o.supersedeHolders ? r.supersedeHolders(o.supersede) : r.supersede(o.supersede);
        for (var also : orEmpty(o.also).entrySet()) {
            r = r.also(also.getKey(), also.getValue());
        }
        for (var attribute : orEmpty(o.attributes).entrySet()) {
            r = r.attribute(attribute.getKey(), attribute.getValue());
        }
        for (var cost : orEmpty(o.cost).entrySet()) {
            r = r.cost(cost.getKey(), cost.getValue());
        }
        return r;
    }

    private static <T> Map<String, T> orEmpty(Map<String, T> map) {
        return map == null ? Map.of() : map;
    }

    private static Duration duration(String text) {
        return Duration.ofMillis(Long.parseLong(text.replace("ms", "")));
    }

    private static String describe(Throwable error) {
        return error == null ? "" : error + "\n" + describe(error.getCause());
    }

    private static void tell(Order order, String is, Map<String, Object> fields) {
        Map<String, Object> event = new HashMap<>(fields);
        event.put("as", order.as);
        event.put("is", is);
        System.out.println(GSON.toJson(event));
    }
}
