package semaphore

import "github.com/permitd/permitd/engine/internal/apierror"

// The kinds. Functions return errors with these kinds and more detail.
var (
	// A parameter is out of its range, and Field names it.
	ErrInvalid          = apierror.ErrInvalid
	ErrUnknownSemaphore = &Error{Kind: "unknown_semaphore"}
	ErrUnknownLease     = &Error{Kind: "unknown_lease"}
	ErrLimitMismatch    = &Error{Kind: "limit_mismatch"}
	ErrWeight           = &Error{Kind: "weight_exceeds_limit"}
	ErrTooManyWaiters   = &Error{Kind: "too_many_waiters"}
	ErrTooMany          = &Error{Kind: "too_many_semaphores"}
	// See Quota.
	ErrOverloaded = apierror.ErrOverloaded
	// The same request was made again, or another of its group, and took over.
	ErrSuperseded = &Error{Kind: "superseded"}
	// The key was used with other parameters.
	ErrKeyReused = &Error{Kind: "key_reused"}
	// See Acquire.ExclusiveKey.
	ErrKeyInUse = &Error{Kind: "key_in_use"}
	// The lease was released. A request that repeats its key gets this too.
	ErrReleased = &Error{Kind: "lease_released"}
	ErrBroken   = &Error{Kind: "lease_broken"}
	ErrExpired  = &Error{Kind: "lease_expired"}
	// The lease was attached elsewhere since.
	ErrMoved       = &Error{Kind: "lease_moved"}
	ErrRevMismatch = &Error{Kind: "rev_mismatch"}
	ErrInUse       = &Error{Kind: "semaphore_in_use"}
	// The lease is not renewed any more, and can still be released.
	ErrRevoked         = &Error{Kind: "lease_revoked"}
	ErrCost            = &Error{Kind: "cost_exceeds_burst"}
	ErrUnknownTemplate = &Error{Kind: "unknown_template"}
	// The cluster's storage format cannot hold this, see State.SetFormat.
	ErrUpgradeRequired = &Error{Kind: "upgrade_required"}
)

func invalid(field, format string, args ...any) *Error {
	return apierror.Invalid(field, format, args...)
}
