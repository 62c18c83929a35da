package io.github.permitd.spring;

import io.github.permitd.ErrorKind;
import io.github.permitd.PermitdException;
import java.util.Objects;
import java.util.Set;
import org.springframework.http.HttpHeaders;
import org.springframework.http.HttpStatus;
import org.springframework.http.HttpStatusCode;
import org.springframework.web.ErrorResponseException;

/**
 * A {@link Limit} has refused a call, so the method has not run. The status says why:
 *
 * <ul>
 *   <li>429: the user is over the limit. The headers have Retry-After.
 *   <li>503: permitd or its policy is unavailable. The headers have Retry-After.
 *   <li>422: the cost is above the burst, so waiting cannot help.
 *   <li>403: a policy has denied the call.
 * </ul>
 */
public final class RefusedException extends ErrorResponseException {
    private static final long serialVersionUID = 1;
    private static final Set<String> FINAL_KINDS =
            Set.of(ErrorKind.DENIED_BY_POLICY, ErrorKind.COST_EXCEEDS_BURST, ErrorKind.WEIGHT_EXCEEDS_LIMIT);

    private final String limit;

    RefusedException(String limit, HttpStatusCode status, Exception cause) {
        super(status, cause);
        this.limit = limit;
        if (status != HttpStatus.TOO_MANY_REQUESTS) {
            super.fillInStackTrace();
        }
    }

    /** Returns what to throw for an error of the client. A mistake, such as a wrong token, stays as it is. */
    static RuntimeException of(String limit, PermitdException error) {
        int status = error.status();
        if (FINAL_KINDS.contains(error.kind())) {
            return new RefusedException(limit, HttpStatusCode.valueOf(status), error);
        }
        boolean isRecovering = error.field("cause").orElse("").equals("recovering");
        if (error.isUnavailable() || status >= HttpStatus.BAD_GATEWAY.value() || isRecovering) {
            return retryable(limit, HttpStatus.SERVICE_UNAVAILABLE, error);
        }
        if (error.kind().equals(ErrorKind.NO_PERMIT) || status == HttpStatus.TOO_MANY_REQUESTS.value()) {
            return retryable(limit, HttpStatus.TOO_MANY_REQUESTS, error);
        }
        return error;
    }

    private static RefusedException retryable(String limit, HttpStatus status, PermitdException error) {
        var refusal = new RefusedException(limit, status, error);
        refusal.getHeaders()
                .set(HttpHeaders.RETRY_AFTER, Long.toString(Math.max(1, Response.seconds(error.retryAfter()))));
        return refusal;
    }

    /** Returns the status and the limit's name, as in "429 TOO_MANY_REQUESTS from the limit search". */
    @Override
    public String getMessage() {
        return getStatusCode() + " from the limit " + limit;
    }

    /** Does nothing. A 429 has no stack trace, because recording one is slow, and floods of them are expected. */
    @Override
    public Throwable fillInStackTrace() {
        return this;
    }

    /** A policy may choose a status that has no standard title. */
    String title() {
        return Objects.requireNonNullElse(getBody().getTitle(), "Refused");
    }
}
