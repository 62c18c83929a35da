package cli

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"
)

// ConcurrentCalls is how many calls a command has under way together, so that they share writes and round trips. A
// server admits 16 large requests at once.
const ConcurrentCalls = 8

// TryConcurrently calls try for each item, for ConcurrentCalls at a time. It stops beginning calls after the first
// error or the end of ctx, and returns that error when all calls have ended.
func TryConcurrently[T any](ctx context.Context, items []T, try func(T) error) error {
	workers, untilFailure := errgroup.WithContext(ctx)
	workers.SetLimit(ConcurrentCalls)
	for _, item := range items {
		if untilFailure.Err() == nil {
			workers.Go(func() error { return try(item) })
		}
	}
	return cmp.Or(workers.Wait(), ctx.Err())
}
