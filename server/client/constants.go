package client

// These are the values of Problem.Kind, which the manual explains at /docs/errors. A newer server may send others,
// and that holds for each list in this file.
const (
	KindBadRequest           = "bad_request"
	KindCostExceedsBurst     = "cost_exceeds_burst"
	KindDeniedByPolicy       = "denied_by_policy"
	KindDraining             = "draining"
	KindFleetLockFull        = "failed_lock_semaphore_full"
	KindForbidden            = "forbidden"
	KindInternal             = "internal"
	KindInvalidDefinition    = "invalid_definition"
	KindInvalidModule        = "invalid_module"
	KindKeyInUse             = "key_in_use"
	KindKeyReused            = "key_reused"
	KindLeaseBroken          = "lease_broken"
	KindLeaseExpired         = "lease_expired"
	KindLeaseMoved           = "lease_moved"
	KindLeaseReleased        = "lease_released"
	KindLeaseRevoked         = "lease_revoked"
	KindLimitMismatch        = "limit_mismatch"
	KindMachineBusy          = "machine_busy"
	KindMethodNotAllowed     = "method_not_allowed"
	KindNoLeader             = "no_leader"
	KindNoPermit             = "no_permit"
	KindNodesFull            = "nodes_full"
	KindNotFound             = "not_found"
	KindOriginRefused        = "origin_refused"
	KindPolicyFailed         = "policy_failed"
	KindPolicyInUse          = "policy_in_use"
	KindPolicyUnavailable    = "policy_unavailable"
	KindQuorumUnavailable    = "quorum_unavailable"
	KindRevMismatch          = "rev_mismatch"
	KindSemaphoreInUse       = "semaphore_in_use"
	KindSuperseded           = "superseded"
	KindTooLarge             = "too_large"
	KindTooManyConnections   = "too_many_connections"
	KindTooManyPolicies      = "too_many_policies"
	KindTooManyRequests      = "too_many_requests"
	KindTooManySemaphores    = "too_many_semaphores"
	KindTooManyWaiters       = "too_many_waiters"
	KindUnauthenticated      = "unauthenticated"
	KindUnknownLease         = "unknown_lease"
	KindUnknownPolicy        = "unknown_policy"
	KindUnknownPolicyVersion = "unknown_policy_version"
	KindUnknownSemaphore     = "unknown_semaphore"
	KindUnknownTemplate      = "unknown_template"
	KindUpgradeRequired      = "upgrade_required"
	KindWeightExceedsLimit   = "weight_exceeds_limit"
	KindWrongHost            = "wrong_host"

	// KindUnexpected is the client's own kind for a response that is not permitd's, such as a proxy's.
	KindUnexpected = "unexpected"
)

// These are the causes of a wait, as Waiting.Cause and Problem.Cause have them.
const (
	// CausePermits means that too few permits are free.
	CausePermits = "permits"
	// CauseBudget means that a budget has too little left.
	CauseBudget = "budget"
	// CauseBackoff means that a holder has asked for a pause of grants.
	CauseBackoff = "backoff"
	// CauseShare means that the tenant is at its cap.
	CauseShare = "share"
	// CauseReserved means that what is free is reserved for an older request.
	CauseReserved = "reserved"
	// CausePaused means that the semaphore is paused, or that all its slots are disabled.
	CausePaused = "paused"
	// CauseRecovering means that grants pause after a loss of data, or for a moment after a failover.
	CauseRecovering = "recovering"
	// CauseRevoking means that the holders which the request supersedes have not stopped yet.
	CauseRevoking = "revoking"
	// CauseOtherSemaphore occurs only in reports about a semaphore, whose waiters are blocked at another one.
	CauseOtherSemaphore = "other_semaphore"
)

// These are the values of LostError.Reason.
const (
	// ReasonExpired means that the lease was not renewed in time, or has reached the semaphore's HoldMax.
	ReasonExpired = "expired"
	// ReasonReleased means that Client.Close, or somebody else who has the secret, has released the lease.
	ReasonReleased = "released"
	// ReasonRevoked means that the holder must stop. The permits stay taken until the release or the lease's end.
	ReasonRevoked = "revoked"
	// ReasonBroken means that an operator has freed the permits without waiting for the holder.
	ReasonBroken = "broken"
	// ReasonMoved means that another call has taken the lease over.
	ReasonMoved = "moved"
	// ReasonDeleted means that the semaphore was deleted.
	ReasonDeleted = "deleted"
	// ReasonDisconnected means that the connection of a lease with ReleaseOnDisconnect has ended.
	ReasonDisconnected = "disconnected"
)

// These are the values of Node.State.
const (
	// NodeUp means that the node counts towards the quorum.
	NodeUp = "up"
	// NodeLoading means that the node is catching up.
	NodeLoading = "loading"
	// NodeOut means that the node has lost its data, or cannot be used.
	NodeOut = "out"
	// NodeDown means that the node does not answer.
	NodeDown = "down"
)
