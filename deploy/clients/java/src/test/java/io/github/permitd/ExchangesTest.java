package io.github.permitd;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

class ExchangesTest {
    @Test
    void aRequestBeginsWithItsTypeSoThatTheServerDecodesItOnlyOnce() {
        List<String> written = new ArrayList<>();
        Exchanges exchanges = new Exchanges(new VirtualClock(), written::add);

        exchanges.send("acquire", Map.of("semaphore", "db"), response -> {});
        exchanges.release("1", Map.of("lease", "a.b"), response -> {});

        assertEquals(
                List.of(
                        "{\"type\":\"acquire\",\"ref\":\"1\",\"semaphore\":\"db\"}",
                        "{\"type\":\"release\",\"ref\":\"-1\",\"lease\":\"a.b\"}"),
                written);
    }
}
