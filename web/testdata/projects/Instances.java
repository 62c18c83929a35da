import io.github.permitd.*;

/** Runs the program of docs/java.md, and a scheduled job, in the project that the page sets up. */
public class Instances {
  public static void main(String[] args) throws InterruptedException {
    Export.main(args);
    try (Permitd first = Permitd.create(); Permitd second = Permitd.create(); Permitd third = Permitd.create()) {
      first.semaphore("plain").trySetPermits(1);
      for (String semaphore : new String[] {"plain", "reports"}) {
        System.out.println(semaphore + ":");
        // Each instance's clock is so far behind that the one before it has finished.
        for (Permitd instance : new Permitd[] {first, second, third}) {
          tick(instance.semaphore(semaphore));
        }
      }
    }
  }

  static void tick(RemoteSemaphore reports) {
    reports.tryAcquire().ifPresent(lease -> {
      try (lease) {
        System.out.println("sending the report");
      }
    });
  }
}
