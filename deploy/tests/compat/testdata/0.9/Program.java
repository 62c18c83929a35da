import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;

/** A program written for the Java client of release 0.9. Argument: the server's URL. */
class Program {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
      RemoteSemaphore gpus = permits.semaphore("gpus-java");
      try (Lease lease = gpus.acquire(Request.permits(3).limit(4))) {
        lease.release(2);
        assert lease.permits().get(0).weight() == 1;
        assert gpus.availablePermits() == 3;
      }
    }
  }
}
