package io.github.permitd;

import java.util.Objects;

/** A lease ended before the program released it. {@link #detail} is the operator's text, or why it was not renewed. */
public final class LeaseLostException extends PermitdException {
    private static final long serialVersionUID = 1;

    private final String reason;

    /** Creates an exception for a test of your own code, with a {@link #reason} such as "expired". */
    public LeaseLostException(String reason, String detail) {
        super("lease_lost", detail);
        this.reason = Objects.requireNonNull(reason, "reason");
    }

    /** Returns expired, revoked, broken, released, disconnected, moved or deleted. */
    public String reason() {
        return reason;
    }

    @Override
    public String getMessage() {
        return "the lease was lost (" + reason + ")" + (detail().isEmpty() ? "" : ": " + detail());
    }

    @Override
    LeaseLostException copy() {
        return new LeaseLostException(reason, detail());
    }
}
