package admincmd

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// The first call for a is answered only when the call for l has begun.
func TestRefillsRunSideBySideAndOnlyARefusedOneIsRepeated(t *testing.T) {
	t.Parallel()
	names := strings.Fields("a b c d e f g h i j k l")
	for name, test := range map[string]struct {
		first     error
		want      []string
		wantCalls int64
	}{
		"success":  {want: names, wantCalls: 1},
		"too many": {first: &client.Problem{Status: http.StatusTooManyRequests}, want: names, wantCalls: 2},
		"gone":     {first: &client.Problem{Kind: semaphore.ErrUnknownSemaphore.Kind}, want: names[1:], wantCalls: 1},
		"failure":  {first: errors.New("no answer"), wantCalls: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			waiting, release := context.WithTimeout(t.Context(), testenv.Patience)
			defer release()
			var calls atomic.Int64

			got, err := refillEach(t.Context(), &cobra.Command{}, names, func(name string) (*client.KeptSpent, error) {
				if name == "l" {
					release()
				}
				if name != "a" || calls.Add(1) > 1 {
					return nil, nil
				}
				<-waiting.Done()
				return nil, test.first
			})

			if !slices.Equal(got, test.want) || (err != nil) != (test.want == nil) {
				t.Errorf("got %v and the error %v, want %v", got, err, test.want)
			}
			if got := calls.Load(); got != test.wantCalls {
				t.Errorf("got %d calls for a, want %d", got, test.wantCalls)
			}
			if err := waiting.Err(); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want the last refill to overtake the first", err)
			}
		})
	}
}
