package io.github.permitd;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * What remains of a budget, which gets its quota in each window. Below zero it is debt. There is more after refill,
 * unless it is full.
 */
public record Balance(long remaining, long quota, Duration window, Duration refill) {
    static Map<String, Balance> of(Message answer) {
        Map<String, Balance> balances = new HashMap<>();
        Message budgets = answer.object("budgets");
        for (String name : budgets.json().keySet()) {
            Message b = budgets.object(name);
            balances.put(
                    name,
                    new Balance(
                            b.number("remaining"),
                            b.number("quota"),
                            Duration.ofMillis(b.number("window_ms")),
                            Duration.ofMillis(b.number("refill_ms"))));
        }
        return Map.copyOf(balances);
    }
}
