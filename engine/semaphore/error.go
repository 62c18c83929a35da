package semaphore

import "github.com/permitd/permitd/engine/internal/apierror"

// The kinds. Functions return errors with these kinds and more detail.
var (
	ErrInvalid          = apierror.ErrInvalid // A parameter is out of its range, and Field names it.
	ErrUnknownSemaphore = &Error{Kind: "unknown_semaphore"}
	ErrUnknownLease     = &Error{Kind: "unknown_lease"}
	ErrLimitMismatch    = &Error{Kind: "limit_mismatch"}
	ErrWeight           = &Error{Kind: "weight_exceeds_limit"}
	ErrTooManyWaiters   = &Error{Kind: "too_many_waiters"}
	ErrTooMany          = &Error{Kind: "too_many_semaphores"}
	ErrOverloaded       = apierror.ErrOverloaded         // See Quota.
	ErrSuperseded       = &Error{Kind: "superseded"}     // The same request was made again, or another of its group, and took over.
	ErrKeyReused        = &Error{Kind: "key_reused"}     // The key was used with other parameters.
	ErrKeyInUse         = &Error{Kind: "key_in_use"}     // See Acquire.ExclusiveKey.
	ErrReleased         = &Error{Kind: "lease_released"} // The lease was released. A request that repeats its key gets this too.
	ErrBroken           = &Error{Kind: "lease_broken"}
	ErrExpired          = &Error{Kind: "lease_expired"}
	ErrMoved            = &Error{Kind: "lease_moved"} // The lease was attached elsewhere since.
	ErrRevMismatch      = &Error{Kind: "rev_mismatch"}
	ErrInUse            = &Error{Kind: "semaphore_in_use"}
	ErrRevoked          = &Error{Kind: "lease_revoked"} // The lease is not renewed any more, and can still be released.
	ErrCost             = &Error{Kind: "cost_exceeds_burst"}
	ErrUnknownTemplate  = &Error{Kind: "unknown_template"}
	ErrUpgradeRequired  = &Error{Kind: "upgrade_required"} // The cluster's storage format cannot hold this, see State.SetFormat.
)

func invalid(field, format string, args ...any) *Error {
	return apierror.Invalid(field, format, args...)
}
