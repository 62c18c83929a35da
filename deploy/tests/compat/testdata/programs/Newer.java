import io.github.permitd.ErrorKind;
import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.PermitdException;
import io.github.permitd.Request;
import java.util.List;

/** The calls that the Java client for older runtimes lacks. Argument: the server's URL. */
class Newer {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
      takeAnyOne(permits);
      finishOnce(permits);
    }
  }

  static void takeAnyOne(Permitd permits) throws Exception {
    Request request = Request.permits(1).limit(1);
    permits.semaphore("a-java").acquire(request);
    try (Lease lease = permits.acquireAny(List.of("a-java", "b-java"), request)) {
      assert lease.semaphore().equals("b-java");
    }
  }

  static void finishOnce(Permitd permits) throws Exception {
    Request request = Request.permits(1).limit(1).key("once");
    try (Lease lease = permits.semaphore("once-java").acquire(request)) {
      lease.markFinished();
    }
    try {
      permits.semaphore("once-java").acquire(request);
      throw new AssertionError("a finished job ran again");
    } catch (PermitdException e) {
      assert e.kind().equals(ErrorKind.LEASE_RELEASED) : e;
    }
  }
}
