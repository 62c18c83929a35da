package servecmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// Attempts end with random results. A server gives up only if it is refused twice in a row for the same reason, since
// the first refusal may come from another mover. It never starts after an error.
func TestAMoveIsRetriedUntilItSucceedsOrIsRefusedTwiceAlike(t *testing.T) {
	passing := []error{quorum.ErrTooFewAnswer, quorum.ErrInterrupted}
	refusals := []error{quorum.ErrBothInService, quorum.ErrNoState, quorum.ErrMoved, quorum.ErrOtherCluster}
	for seed := range uint64(300) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			// results ends with the attempt that must be the last.
			var results []error
			for last := false; !last; {
				switch n := random.IntN(20); {
				case n == 0:
					results, last = append(results, nil), true
				case n < 12:
					results = append(results, passing[n%len(passing)])
				default:
					refusal := refusals[n%len(refusals)]
					last = len(results) > 0 && errors.Is(results[len(results)-1], refusal)
					results = append(results, refusal)
				}
			}
			wantErr := results[len(results)-1]
			wantMoved := wantErr == nil && seed%2 == 0
			attempts := 0
			var attemptedAt time.Time
			attempt := func() (bool, error) {
				if attempts == len(results) {
					t.Fatalf("seed %d: got a further attempt after %v, want none", seed, results)
				}
				if pause := time.Since(attemptedAt); attempts > 0 && pause > time.Minute {
					t.Errorf("seed %d: got a pause of %v, want at most a minute", seed, pause)
				}
				attemptedAt = time.Now()
				attempts++
				if err := results[attempts-1]; err != nil {
					return false, fmt.Errorf("a node: %w", err)
				}
				return wantMoved, nil
			}

			moved, err := retryMove(context.Background(), attempt, slog.New(slog.DiscardHandler))

			if attempts != len(results) || moved != wantMoved || !errors.Is(err, wantErr) {
				t.Errorf("seed %d: got moved=%v and %v after %d attempts, want %v and the last of %v",
					seed, moved, err, attempts, wantMoved, results)
			}
		})
	}
}
