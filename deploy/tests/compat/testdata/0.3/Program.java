import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;

/** A program written for the Java client of release 0.3. Argument: the server's URL. */
class Program {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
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
  }
}
