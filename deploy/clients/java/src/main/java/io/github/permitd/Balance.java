package io.github.permitd;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * What remains of a budget.
 *
 * @param remaining the balance, which is negative while the budget is in debt
 * @param quota the amount that the budget gets in each window
 * @param window the length of that window
 * @param refill the time until the balance grows, or zero if the budget is full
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
