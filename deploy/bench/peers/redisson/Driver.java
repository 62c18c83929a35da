import io.github.permitd.Lease;
import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.Scanner;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Acquires and releases with Redisson or with permitd's Java client, both with their default
 * settings. The arguments are an http:// URL, a redis:// URL or a list of Sentinels, then the
 * numbers of callers, of semaphores and of permits in each, and the milliseconds for which a permit
 * is held. The last argument says whether a caller waits for its release, or only the end of a turn
 * does. Input and output are those of deploy/bench/driver, followed by the p99 of a pair. The input
 * "pause" and a number of milliseconds measures a failover instead.
 */
public final class Driver {
  private interface Semaphore {
    AutoCloseable acquire() throws InterruptedException;
  }

  /** The releases of this turn for which no caller has waited. */
  private static final Queue<CompletionStage<Void>> UNAWAITED = new ConcurrentLinkedQueue<>();

  private static boolean awaitsReleases;

  public static void main(String[] args) {
    try {
      awaitsReleases = Boolean.parseBoolean(args[5]);
      int count = Integer.parseInt(args[2]);
      int permits = Integer.parseInt(args[3]);
      Function<String, Semaphore> declare =
          args[0].startsWith("redis:") ? redisson(args[0], permits) : permitd(args[0], permits);
      IntStream callers = IntStream.range(0, Integer.parseInt(args[1]));
      run(callers.mapToObj(i -> "bench" + i % count).map(declare).toList(), Long.parseLong(args[4]));
    } catch (Exception e) {
      e.printStackTrace();
      System.exit(1);
    }
    System.exit(0); // the pools would keep the JVM alive
  }

  private static Function<String, Semaphore> redisson(String url, int permits) {
    Config config = new Config();
    if (url.contains(",")) {
      config.useSentinelServers().setMasterName("main").addSentinelAddress(url.split(","));
    } else {
      config.useSingleServer().setAddress(url);
    }
    RedissonClient client = Redisson.create(config);
    return name -> {
      RPermitExpirableSemaphore semaphore = client.getPermitExpirableSemaphore(name);
      semaphore.trySetPermits(permits);
      return () -> {
        String id = semaphore.acquire(30, TimeUnit.SECONDS);
        return awaitsReleases ? () -> semaphore.release(id) : () -> UNAWAITED.add(semaphore.releaseAsync(id));
      };
    };
  }

  private static Function<String, Semaphore> permitd(String url, int permits) {
    Permitd client = Permitd.create(url);
    return name -> {
      RemoteSemaphore semaphore = client.semaphore(name);
      semaphore.trySetPermits(permits);
      return () -> {
        Lease lease = semaphore.acquire();
        return awaitsReleases ? lease : () -> UNAWAITED.add(lease.releaseAsync());
      };
    };
  }

  private static void run(List<Semaphore> callers, long hold) throws Exception {
    ExecutorService threads = Executors.newFixedThreadPool(callers.size());
    for (Scanner in = new Scanner(System.in); in.hasNext(); ) {
      if (in.hasNext("pause")) {
        in.next();
        printPause(callers.get(0), in.nextLong());
        continue;
      }
      long began = System.nanoTime();
      long end = began + TimeUnit.MILLISECONDS.toNanos(in.nextLong());
      List<Future<List<Long>>> results =
          callers.stream().map(s -> threads.submit(() -> pairs(s, hold, end))).toList();
      List<Long> all = new ArrayList<>();
      for (Future<List<Long>> result : results) {
        all.addAll(result.get());
      }
      while (!UNAWAITED.isEmpty()) {
        UNAWAITED.remove().toCompletableFuture().join();
      }
      double seconds = (System.nanoTime() - began) / 1e9;
      all.sort(null);
      int n = all.size();
      System.out.println(n + " " + seconds + " " + all.get(n / 2) + " " + all.get(n * 99 / 100));
    }
  }

  /** Makes pairs for a time. Prints the most seconds between two grants, and the number of errors. */
  private static void printPause(Semaphore semaphore, long millis) {
    long granted = System.nanoTime();
    long end = granted + TimeUnit.MILLISECONDS.toNanos(millis);
    long longest = 0;
    int errors = 0;
    while (System.nanoTime() - end < 0) {
      try {
        AutoCloseable permit = semaphore.acquire();
        longest = Math.max(longest, System.nanoTime() - granted);
        granted = System.nanoTime();
        permit.close();
      } catch (Exception e) {
        errors++;
      }
    }
    System.out.println(Math.max(longest, System.nanoTime() - granted) / 1e9 + " " + errors);
  }

  private static List<Long> pairs(Semaphore semaphore, long hold, long end) throws Exception {
    List<Long> took = new ArrayList<>();
    do {
      long began = System.nanoTime();
      AutoCloseable permit = semaphore.acquire();
      TimeUnit.MILLISECONDS.sleep(hold);
      permit.close();
      took.add(System.nanoTime() - began);
    } while (System.nanoTime() - end < 0);
    return took;
  }
}
