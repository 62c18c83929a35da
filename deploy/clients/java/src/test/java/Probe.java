import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import java.time.Duration;
import java.util.Map;

/** One call of the conformance suite that has an odd value in one field. deploy/clients/README.md lists them. */
record Probe(String call, String field, String value, String number) {
    /** Makes the call, and gives back what it is granted. The URL is for a call that needs a new client. */
    void run(Permitd client, String url, String name) throws InterruptedException {
        RemoteSemaphore semaphore = client.semaphore(field.equals("semaphore") ? value : name);
        switch (call) {
            case "acquire" -> semaphore.acquire(request()).close();
            case "consume" -> semaphore.consume(request());
            case "release" -> release(semaphore);
            case "connect" -> connect(url, name);
            case "availablePermits" -> semaphore.availablePermits();
            case "getQueueLength" -> semaphore.getQueueLength();
            case "trySetPermits" -> semaphore.trySetPermits(count());
            case "setPermits" -> semaphore.setPermits(count());
            case "addPermits" -> semaphore.addPermits(count());
            default -> throw new AssertionError(call);
        }
    }

    private Request request() {
        Request one = Request.permits(1);
        return switch (field) {
            case "semaphore" -> one;
            case "holder" -> one.holder(value);
            case "key" -> one.key(value);
            case "place" -> one.place(value);
            case "supersede" -> one.supersede(value);
            case "attribute_name" -> one.attribute(value, "x");
            case "attribute" -> one.attribute("tenant", value);
            case "also_name" -> one.also(value, 1);
            case "also" -> one.also("other", count());
            case "cost_name" -> one.cost(value, 1);
            case "cost" -> one.cost("tokens", amount());
            case "permits" -> Request.permits(count());
            case "limit" -> one.limit(count());
            case "priority" -> one.priority(count());
            case "wait" -> one.maxWait(duration());
            case "ttl" -> one.ttl(duration());
            case "stay" -> one.stay(duration());
            case "timeout" -> one.timeout(duration());
            case "lease_time" -> one.leaseTime(duration());
            default -> throw new AssertionError(field);
        };
    }

    private void release(RemoteSemaphore semaphore) throws InterruptedException {
        try (Lease lease = semaphore.acquire()) {
            switch (field) {
                case "used_name" -> lease.settle(value, 1);
                case "used" -> lease.settle("tokens", amount());
                case "backoff" -> lease.backoff(duration());
                case "count" -> lease.release(count());
                default -> throw new AssertionError(field);
            }
        }
    }

    private void connect(String url, String name) throws InterruptedException {
        Permitd.Builder builder = Permitd.builder().url(url);
        switch (field) {
            case "path" -> builder.url(url + "/" + value);
            case "token" -> builder.token(value);
            case "header_name" -> builder.headers(Map.of(value, "x"));
            case "header" -> builder.headers(Map.of("Access-Id", value));
            default -> throw new AssertionError(field);
        }
        try (Permitd client = builder.build()) {
            client.semaphore(name).consume();
        }
    }

    /** Returns the int that is nearest to the number, or 1 if the odd value is a text. */
    private int count() {
        return number == null ? 1 : (int) Double.parseDouble(number);
    }

    private long amount() {
        return (long) Double.parseDouble(number);
    }

    private Duration duration() {
        return Duration.ofSeconds(amount());
    }
}
