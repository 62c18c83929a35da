package io.github.permitd;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * What the program has noted for the release of a lease: its real costs, and a backoff, which is a time without grants.
 * Any thread may use it.
 */
final class Settlement {
    private volatile Map<String, Long> usedByBudget = Map.of();
    private volatile String backoff = "";
    private volatile boolean usedFollows;

    synchronized void setUsed(Map<String, Long> used) {
        Map<String, Long> changed = new HashMap<>(usedByBudget);
        changed.putAll(used);
        Message.checkSendable(changed);
        usedByBudget = changed;
    }

    void setBackoff(Duration pause) {
        backoff = Message.duration(pause);
    }

    /** Says whether a second release may bring the real costs. */
    void setUsedFollows(boolean follows) {
        usedFollows = follows;
    }

    boolean isEmpty() {
        return usedByBudget.isEmpty() && backoff.isEmpty();
    }

    /** Adds the costs and the backoff to the message that releases the lease. */
    void addTo(Map<String, Object> release) {
        if (!usedByBudget.isEmpty()) {
            release.put("used", usedByBudget);
        } else if (usedFollows) {
            release.put("used_follows", true);
        }
        if (!backoff.isEmpty()) {
            release.put("backoff", backoff);
            // "deliberate" says that the program itself asks for the backoff. Without that field, only a semaphore with
            // a budget or with backoff_max backs off.
            release.put("deliberate", true);
        }
    }

    void clear() {
        usedByBudget = Map.of();
        backoff = "";
    }
}
