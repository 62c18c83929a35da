import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Acquires and releases with Redisson's default settings, each caller on its own semaphore. The
 * arguments are host:port and the number of callers. Input and output are those of
 * deploy/bench/driver.
 */
public final class Driver {
  public static void main(String[] args) {
    try {
      run(args[0], Integer.parseInt(args[1]));
    } catch (Exception e) {
      e.printStackTrace();
      System.exit(1);
    }
    System.exit(0); // the pools would keep the JVM alive
  }

  private static void run(String address, int callers) throws Exception {
    Config config = new Config();
    config.useSingleServer().setAddress("redis://" + address);
    RedissonClient redisson = Redisson.create(config);
    List<RPermitExpirableSemaphore> semaphores = new ArrayList<>();
    for (int i = 0; i < callers; i++) {
      semaphores.add(redisson.getPermitExpirableSemaphore("bench" + i));
      semaphores.get(i).trySetPermits(1);
    }
    ExecutorService threads = Executors.newFixedThreadPool(callers);
    for (Scanner in = new Scanner(System.in); in.hasNextLong(); ) {
      long began = System.nanoTime();
      long end = began + TimeUnit.MILLISECONDS.toNanos(in.nextLong());
      List<Future<List<Long>>> results =
          semaphores.stream().map(s -> threads.submit(() -> pairs(s, end))).toList();
      List<Long> all = new ArrayList<>();
      for (Future<List<Long>> result : results) {
        all.addAll(result.get());
      }
      double seconds = (System.nanoTime() - began) / 1e9;
      all.sort(null);
      System.out.println(all.size() + " " + seconds + " " + all.get(all.size() / 2));
    }
  }

  private static List<Long> pairs(RPermitExpirableSemaphore semaphore, long end)
      throws InterruptedException {
    List<Long> took = new ArrayList<>();
    do {
      long began = System.nanoTime();
      semaphore.release(semaphore.acquire(30, TimeUnit.SECONDS));
      took.add(System.nanoTime() - began);
    } while (System.nanoTime() - end < 0);
    return took;
  }
}
