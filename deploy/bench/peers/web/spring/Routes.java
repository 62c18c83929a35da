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

/** A Spring route with permitd's limit, or with Bucket4j if LIMITER_URL is a redis:// URL. */
public final class Routes {
    private static final String URL = System.getenv("LIMITER_URL");
    private static final boolean IS_TIGHT = System.getenv("ONE_AN_HOUR") != null;

    static void main(String[] args) {
        System.setProperty("permitd.url", URL);
        System.setProperty("search.rate", IS_TIGHT ? "1/h" : "1000000/m");
        SpringApplication.run(URL.startsWith("redis:") ? WithBucket4j.class : WithPermitd.class, args);
    }

    @EnableAutoConfiguration
    @RestController
    static class WithPermitd {
        @GetMapping("/search")
        @Limit(name = "search", per = "#user", rate = "${search.rate}")
        String search(@RequestHeader("X-User") String user) {
            return "ok";
        }
    }

    @EnableAutoConfiguration(exclude = PermitdAutoConfiguration.class)
    @RestController
    static class WithBucket4j {
        private final long amount = IS_TIGHT ? 1 : 1_000_000;
        private final Duration period = IS_TIGHT ? Duration.ofHours(1) : Duration.ofMinutes(1);
        private final BucketConfiguration rate = BucketConfiguration.builder()
                .addLimit(limit -> limit.capacity(amount).refillGreedy(amount, period))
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
                response.setStatus(HttpStatus.TOO_MANY_REQUESTS.value());
                return "too many requests";
            }
            return "ok";
        }
    }
}
