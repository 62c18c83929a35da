package io.github.permitd;

import java.time.Duration;
import java.util.Optional;
import java.util.OptionalInt;

/** Why a request is still waiting. Values that do not apply are zero or empty. */
public final class Waiting {
    private final Message message;
    private final PermitdException error;

    Waiting(Message message, PermitdException error) {
        this.message = message;
        this.error = error;
    }

    /** Returns the failure after which the client retries. Without one, the request is in the queue. */
    public Optional<PermitdException> error() {
        return Optional.ofNullable(error);
    }

    /** Returns the number of requests ahead in the queue. With share_by, only those of the same tenant count. */
    public int ahead() {
        return (int) message.number("ahead");
    }

    /** Returns the number of earlier requests of all tenants. It is empty if the request is not in the queue. */
    public OptionalInt aheadTotal() {
        return message.has("ahead_total") ? OptionalInt.of((int) message.number("ahead_total")) : OptionalInt.empty();
    }

    /** Returns the estimated wait. */
    public Duration expected() {
        return Duration.ofMillis(message.number("expected_ms"));
    }

    /** Returns the time within which nine of ten such waits end. */
    public Duration most() {
        return Duration.ofMillis(message.number("most_ms"));
    }

    /** Returns permits, budget, backoff, share, reserved, revoking, paused or recovering. */
    public String cause() {
        return message.text("cause");
    }

    /** Returns the budget that is short. */
    public String budget() {
        return message.text("budget");
    }

    /** Returns the share that is at its cap. */
    public String share() {
        return message.text("share");
    }

    /** Returns that cap. */
    public int shareMax() {
        return (int) message.number("share_max");
    }

    /** Returns the cause or the error as a sentence for people. */
    @Override
    public String toString() {
        return error == null ? message.text("detail") : error.getMessage();
    }
}
