package bench;

import io.github.bucket4j.BucketConfiguration;
import io.github.bucket4j.ConsumptionProbe;
import io.github.bucket4j.distributed.ExpirationAfterWriteStrategy;
import io.github.bucket4j.distributed.proxy.ProxyManager;
import io.github.bucket4j.redis.lettuce.Bucket4jLettuce;
import io.github.permitd.spring.Limit;
import io.github.permitd.spring.PermitdAutoConfiguration;
import io.lettuce.core.RedisClient;
import jakarta.servlet.http.HttpServletResponse;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.http.HttpStatus;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RequestHeader;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

/** A Spring route with permitd's limit, or with Bucket4j if LIMITER_URL is a redis:// URL. */
public final class Routes {
    private static final String URL = System.getenv("LIMITER_URL");

    static void main(String[] args) {
        System.setProperty("permitd.url", URL);
        SpringApplication.run(URL.startsWith("redis:") ? WithBucket4j.class : WithPermitd.class, args);
    }

    @EnableAutoConfiguration
    @RestController
    static class WithPermitd {
        @GetMapping("/search")
        @Limit(name = "search", per = "#user", rate = "1000000/m")
        String search(@RequestHeader("X-User") String user) {
            return "ok";
        }
    }

    @EnableAutoConfiguration(exclude = PermitdAutoConfiguration.class)
    @RestController
    static class WithBucket4j {
        private final BucketConfiguration rate = BucketConfiguration.builder()
                .addLimit(limit -> limit.capacity(1_000_000).refillGreedy(1_000_000, Duration.ofMinutes(1)))
                .build();
        private final ProxyManager<byte[]> buckets = Bucket4jLettuce.casBasedBuilder(RedisClient.create(URL))
                .expirationAfterWrite(
                        ExpirationAfterWriteStrategy.basedOnTimeForRefillingBucketUpToMax(Duration.ofMinutes(1)))
                .build();

        @GetMapping("/search")
        String search(@RequestHeader("X-User") String user, HttpServletResponse response) {
            byte[] key = ("search/" + user).getBytes(StandardCharsets.UTF_8);
            ConsumptionProbe probe = buckets.getProxy(key, () -> rate).tryConsumeAndReturnRemaining(1);
            response.setHeader("X-RateLimit-Remaining", Long.toString(probe.getRemainingTokens()));
            if (!probe.isConsumed()) {
                throw new ResponseStatusException(HttpStatus.TOO_MANY_REQUESTS);
            }
            return "ok";
        }
    }
}
