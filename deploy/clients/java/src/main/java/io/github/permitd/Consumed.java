package io.github.permitd;

import java.util.Map;

/**
 * What a consume charged and what remains, by budget. It is repeated, and charged nothing again, if its key was used
 * within a minute.
 */
public record Consumed(Map<String, Long> cost, Map<String, Balance> budgets, boolean repeated) {}
