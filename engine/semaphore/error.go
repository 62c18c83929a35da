package semaphore

import "github.com/permitd/permitd/engine/internal/apierror"

// These are the kinds of errors, to compare with errors.Is. The errors that functions return have more detail.
var (
	// ErrInvalid means that a parameter is out of its range, and Field names it.
	ErrInvalid          = apierror.ErrInvalid
	ErrUnknownSemaphore = &Error{Kind: "unknown_semaphore"}
	ErrUnknownLease     = &Error{Kind: "unknown_lease"}
	ErrLimitMismatch    = &Error{Kind: "limit_mismatch"}
	ErrWeight           = &Error{Kind: "weight_exceeds_limit"}
	ErrTooManyWaiters   = &Error{Kind: "too_many_waiters"}
	ErrTooMany          = &Error{Kind: "too_many_semaphores"}
	// ErrOverloaded means that the server is short of a resource such as memory. See Allowance.
	ErrOverloaded = apierror.ErrOverloaded
	// ErrSuperseded means that a retry of the request, or a newer request of its Acquire.Supersede group, took over.
	ErrSuperseded = &Error{Kind: "superseded"}
	// ErrKeyReused means that the key was used with other parameters.
	ErrKeyReused = &Error{Kind: "key_reused"}
	// ErrKeyInUse means that another call waits or holds with the same key. See Acquire.ExclusiveKey.
	ErrKeyInUse = &Error{Kind: "key_in_use"}
	// ErrReleased means that the lease was released. A request that repeats its key gets this too.
	ErrReleased = &Error{Kind: "lease_released"}
	ErrBroken   = &Error{Kind: "lease_broken"}
	ErrExpired  = &Error{Kind: "lease_expired"}
	// ErrMoved means that another connection or call has taken the lease over.
	ErrMoved       = &Error{Kind: "lease_moved"}
	ErrRevMismatch = &Error{Kind: "rev_mismatch"}
	ErrInUse       = &Error{Kind: "semaphore_in_use"}
	// ErrRevoked means that the lease is not renewed any more, and can still be released.
	ErrRevoked         = &Error{Kind: "lease_revoked"}
	ErrCost            = &Error{Kind: "cost_exceeds_burst"}
	ErrUnknownTemplate = &Error{Kind: "unknown_template"}
	// ErrUpgradeRequired means that the leader, or the storage format that it serves in, is too old for a request.
	ErrUpgradeRequired = &Error{Kind: "upgrade_required"}
)

func invalid(field, format string, args ...any) *Error {
	return apierror.Invalid(field, format, args...)
}
