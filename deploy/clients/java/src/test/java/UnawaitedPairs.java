import io.github.permitd.Permitd;
import io.github.permitd.RemoteSemaphore;
import io.github.permitd.Request;
import java.time.Duration;

/** Takes the only permit of gpu twice, waits for neither release, and exits. The conformance suite runs it. */
final class UnawaitedPairs {
    public static void main(String[] args) throws InterruptedException {
        RemoteSemaphore gpu = Permitd.create().semaphore("gpu");
        Request request = Request.permits(1).limit(1).maxWait(Duration.ZERO).ttl(Duration.ofHours(1));
        for (int i = 0; i < 2; i++) {
            gpu.acquire(request).releaseAsync();
        }
    }
}
