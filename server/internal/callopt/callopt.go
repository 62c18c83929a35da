// Package callopt lets the commands pass options to the Go client's calls without adding them to its public API.
// The options travel in the context.
package callopt

import (
	"context"
	"errors"
)

// ErrUnfinished is the cause with which to cancel the context of Acquire once the work has stopped without an end. The
// release of a lease with an exclusive key then frees that key, if the server supports it.
var ErrUnfinished = errors.New("the work was interrupted")

type (
	strictKey  struct{}
	retryKey   struct{}
	privateKey struct{}
	reasonKey  struct{}
)

// WithStrict makes calls refuse a 204 in place of a result. The library accepts that for the sake of users' test stubs.
func WithStrict(ctx context.Context) context.Context {
	return context.WithValue(ctx, strictKey{}, true)
}

// IsStrict reports whether ctx comes from WithStrict.
func IsStrict(ctx context.Context) bool { return ctx.Value(strictKey{}) != nil }

// WithPrivateKey makes Grant send the request's key as the ID of its call. The server then knows that no other call
// will ask for that key, and keeps no place in the queue after a refusal.
func WithPrivateKey(ctx context.Context) context.Context {
	return context.WithValue(ctx, privateKey{}, true)
}

// HasPrivateKey reports whether ctx comes from WithPrivateKey.
func HasPrivateKey(ctx context.Context) bool { return ctx.Value(privateKey{}) != nil }

// WithPauseReason makes PutTemplate send a reason for the pause, for which a Definition has no field.
func WithPauseReason(ctx context.Context, reason string) context.Context {
	return context.WithValue(ctx, reasonKey{}, reason)
}

// PauseReason returns the reason that WithPauseReason has set, or "".
func PauseReason(ctx context.Context) string {
	reason, _ := ctx.Value(reasonKey{}).(string)
	return reason
}

// Retry gets the error of a call's attempt, counted from 1. To have the call repeated, it waits and returns true.
type Retry func(ctx context.Context, err error, attempt int) bool

// WithRetry lets retry decide about each call that fails. With nil, no call is repeated.
func WithRetry(ctx context.Context, retry Retry) context.Context {
	return context.WithValue(ctx, retryKey{}, retry)
}

// AwaitRetry calls the Retry of ctx. It returns false if there is none.
func AwaitRetry(ctx context.Context, err error, attempt int) bool {
	retry, _ := ctx.Value(retryKey{}).(Retry)
	return retry != nil && retry(ctx, err, attempt)
}
