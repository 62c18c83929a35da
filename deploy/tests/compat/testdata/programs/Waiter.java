import io.github.permitd.Permitd;

/** A program for the last release's Java client that waits for a permit. Argument: the server's URL. */
class Waiter {
  public static void main(String[] args) throws Exception {
    try (Permitd permits = Permitd.builder().url(args[0]).build()) {
      permits.semaphore("closed").acquire().close();
    }
  }
}
