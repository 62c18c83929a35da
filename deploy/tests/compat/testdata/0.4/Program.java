import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import java.time.Duration;

/** A program written for the Java client of release 0.4. Argument: the server's URL. */
class Program {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
      RemoteSemaphore api = permits.semaphore("metered-java");
      assert api.consume(Request.permits(1).cost("tokens", 80).key("first")).budgets().get("tokens").remaining() == 20;
      assert api.consume(Request.permits(1).cost("tokens", 80).key("first")).repeated();
      Request request = Request.permits(1).cost("tokens", 20).timeout(Duration.ofMinutes(1)).releaseOnDisconnect();
      try (Lease lease = api.acquire(request)) {
        assert lease.cost().get("tokens") == 20;
      }
    }
  }
}
