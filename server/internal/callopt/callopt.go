// Package callopt lets the commands pass options to the Go client's REST calls without adding them to its public API.
// The options travel in the context.
package callopt

import "context"

type (
	strictKey struct{}
	retryKey  struct{}
)

// WithStrict makes calls refuse a 204 in place of a result. The library accepts that for the sake of users' test stubs.
func WithStrict(ctx context.Context) context.Context {
	return context.WithValue(ctx, strictKey{}, true)
}

// IsStrict reports whether ctx comes from WithStrict.
func IsStrict(ctx context.Context) bool { return ctx.Value(strictKey{}) != nil }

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
