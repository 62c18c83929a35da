package io.github.permitd;

import java.util.Map;

/**
 * The result of a consume.
 *
 * @param cost what was charged, by budget
 * @param budgets what remains of each budget
 * @param repeated whether the key was used within the last minute, so that nothing was charged again
 */
public record Consumed(Map<String, Long> cost, Map<String, Balance> budgets, boolean repeated) {}
