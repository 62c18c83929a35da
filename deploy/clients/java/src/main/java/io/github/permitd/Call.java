package io.github.permitd;

import java.util.Map;
import java.util.UUID;

/**
 * One acquire or consume of the program. Its id and the numbers of its attempts let the leader ignore attempts that
 * arrive late.
 */
final class Call {
    /** The id is empty if the call has no key, and then its messages name no call. */
    private final String id;

    private final String key;
    private final boolean exclusive;
    private int attempts;

    Call(String callersKey, boolean needsKey, boolean exclusive) {
        this.exclusive = exclusive;
        id = needsKey || !callersKey.isEmpty() ? UUID.randomUUID().toString() : "";
        key = callersKey.isEmpty() ? id : callersKey;
    }

    /** Returns the idempotency key: the program's, or else the id. */
    String key() {
        return key;
    }

    /** Returns whether the key is random, so that no other call can take the lease over. */
    boolean hasPrivateKey() {
        return key.equals(id);
    }

    /** Returns whether other calls with the same key must wait for this one. */
    boolean hasExclusiveKey() {
        return exclusive;
    }

    boolean wasSent() {
        return attempts > 0;
    }

    boolean wasRepeated() {
        return attempts > 1;
    }

    /**
     * Returns whether a move of the lease may be due to a stalled attempt of this call, rather than to a second caller.
     */
    boolean mayOvertakeItself() {
        return wasRepeated() && hasPrivateKey();
    }

    /** Counts an acquire, consume or attach, and returns its fields. */
    Map<String, Object> nextAttempt() {
        attempts++;
        return id.isEmpty() ? Map.of() : Map.of("call", id, "attempt", attempts);
    }

    /** Returns the fields with which a cancel ends all attempts, through any server. */
    Map<String, Object> cancelFields() {
        return id.isEmpty() ? Map.of() : Map.of("call", id, "key", key);
    }

    /** Returns the fields by which the server refuses a release after another call has taken the lease over. */
    Map<String, Object> releaseFields() {
        return Map.of("call", id);
    }
}
