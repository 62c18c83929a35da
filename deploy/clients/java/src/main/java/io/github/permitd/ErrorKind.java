package io.github.permitd;

/**
 * The values of {@link PermitdException#kind}, which the manual explains at /docs/errors. A newer server may send
 * others.
 */
public final class ErrorKind {
    public static final String BAD_REQUEST = "bad_request";
    public static final String COST_EXCEEDS_BURST = "cost_exceeds_burst";
    public static final String DENIED_BY_POLICY = "denied_by_policy";
    public static final String DRAINING = "draining";
    public static final String FAILED_LOCK_SEMAPHORE_FULL = "failed_lock_semaphore_full";
    public static final String FORBIDDEN = "forbidden";
    public static final String INTERNAL = "internal";
    public static final String INVALID_DEFINITION = "invalid_definition";
    public static final String INVALID_MODULE = "invalid_module";
    public static final String KEY_IN_USE = "key_in_use";
    public static final String KEY_REUSED = "key_reused";
    public static final String LEASE_BROKEN = "lease_broken";
    public static final String LEASE_EXPIRED = "lease_expired";
    public static final String LEASE_MOVED = "lease_moved";
    public static final String LEASE_RELEASED = "lease_released";
    public static final String LEASE_REVOKED = "lease_revoked";
    public static final String LIMIT_MISMATCH = "limit_mismatch";
    public static final String MACHINE_BUSY = "machine_busy";
    public static final String METHOD_NOT_ALLOWED = "method_not_allowed";
    public static final String NO_LEADER = "no_leader";
    public static final String NO_PERMIT = "no_permit";
    public static final String NODES_FULL = "nodes_full";
    public static final String NOT_FOUND = "not_found";
    public static final String ORIGIN_REFUSED = "origin_refused";
    public static final String POLICY_FAILED = "policy_failed";
    public static final String POLICY_IN_USE = "policy_in_use";
    public static final String POLICY_UNAVAILABLE = "policy_unavailable";
    public static final String QUORUM_UNAVAILABLE = "quorum_unavailable";
    public static final String REV_MISMATCH = "rev_mismatch";
    public static final String SEMAPHORE_IN_USE = "semaphore_in_use";
    public static final String SUPERSEDED = "superseded";
    public static final String TOO_LARGE = "too_large";
    public static final String TOO_MANY_CONNECTIONS = "too_many_connections";
    public static final String TOO_MANY_POLICIES = "too_many_policies";
    public static final String TOO_MANY_REQUESTS = "too_many_requests";
    public static final String TOO_MANY_SEMAPHORES = "too_many_semaphores";
    public static final String TOO_MANY_WAITERS = "too_many_waiters";
    public static final String UNAUTHENTICATED = "unauthenticated";
    public static final String UNKNOWN_LEASE = "unknown_lease";
    public static final String UNKNOWN_POLICY = "unknown_policy";
    public static final String UNKNOWN_POLICY_VERSION = "unknown_policy_version";
    public static final String UNKNOWN_SEMAPHORE = "unknown_semaphore";
    public static final String UNKNOWN_TEMPLATE = "unknown_template";
    public static final String UPGRADE_REQUIRED = "upgrade_required";
    public static final String WEIGHT_EXCEEDS_LIMIT = "weight_exceeds_limit";
    public static final String WRONG_HOST = "wrong_host";

    // The following kinds are the client's own.
    public static final String UNREACHABLE = "unreachable";
    public static final String TIMEOUT = "timeout";
    public static final String CLOSED = "closed";
    public static final String LEASE_LOST = "lease_lost";

    private ErrorKind() {}
}
