import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import java.time.Duration;

/** A program for the last release's Java client. Argument: the server's URL. */
class Program {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
      waitAndResize(permits);
      payBudgets(permits);
      peekAndRefill(permits);
      runAgainAndBackOff(permits);
      releaseInParts(permits);
      endByLeaseTime(permits);
    }
  }

  static void waitAndResize(Permitd permits) throws Exception {
    RemoteSemaphore db = permits.semaphore("java");
    assert db.trySetPermits(2) && !db.trySetPermits(3);
    Lease first = db.acquire(2);
    assert db.tryAcquire().isEmpty() && db.availablePermits() == 0;
    var waiter = db.acquireAsync();
    first.close();
    try (Lease second = waiter.get()) {
      db.addPermits(3);
      assert second.fence() > first.fence() && db.availablePermits() == 4;
    }
  }

  static void payBudgets(Permitd permits) throws Exception {
    RemoteSemaphore api = permits.semaphore("metered-java");
    assert api.consume(Request.permits(1).cost("tokens", 80).key("first")).budgets().get("tokens").remaining() == 20;
    assert api.consume(Request.permits(1).cost("tokens", 80).key("first")).repeated();
    Request request = Request.permits(1).cost("tokens", 20).timeout(Duration.ofMinutes(1)).releaseOnDisconnect();
    try (Lease lease = api.acquire(request)) {
      assert lease.cost().get("tokens") == 20;
    }
  }

  /** The longer rate allows one call, so a consume fails if the peek is charged, or if the refill does nothing. */
  static void peekAndRefill(Permitd permits) throws Exception {
    RemoteSemaphore listed = permits.semaphore("listed-java");
    Request request = Request.permits(1).rate("100/300d;1/366d");
    listed.consume(request.peek());
    listed.consume(request);
    listed.consume(request.refill());
    listed.consume(request);
  }

  static void runAgainAndBackOff(Permitd permits) throws Exception {
    RemoteSemaphore job = permits.semaphore("again-java");
    Request request = Request.permits(1).limit(1).key("again").takeOver();
    Lease first = job.acquire(request);
    first.markUnfinished();
    first.close();
    try (Lease second = job.acquire(request)) {
      assert second.fence() > first.fence();
      second.backoff(Duration.ofMinutes(1));
    }
    assert job.tryAcquire().isEmpty() : "granted during a backoff";
  }

  static void releaseInParts(Permitd permits) throws Exception {
    RemoteSemaphore gpus = permits.semaphore("gpus-java");
    try (Lease lease = gpus.acquire(Request.permits(3).limit(4))) {
      lease.release(2);
      assert lease.permits().get(0).weight() == 1;
      assert gpus.availablePermits() == 3;
    }
  }

  static void endByLeaseTime(Permitd permits) throws Exception {
    assert !permits.semaphore("metered-java").trySetPermits(5) : "replaced a template";

    RemoteSemaphore lock = permits.semaphore("lock-java");
    assert lock.trySetPermits(1);
    assert !lock.trySetPermits(1);
    lock.acquire(Request.permits(1).ttl(Duration.ofHours(1)).leaseTime(Duration.ofSeconds(1)));
    // Nobody closes the first lease, so only its leaseTime can free the permit.
    try (Lease next = lock.acquire(Request.permits(1))) {
      assert next.permits().get(0).weight() == 1;
    }
  }
}
