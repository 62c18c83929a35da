import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import java.time.Duration;

/** A program written for the Java client of release 0.10. Argument: the server's URL. */
class Program {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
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
}
