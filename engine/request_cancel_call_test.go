package engine

import (
	"errors"
	"testing"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// A leader of release 0.4 answers CancelCall with "unknown command". That must count as a success, or the client would
// retry for ever. Any other error of the leader must reach the client.
func TestCancellingACallSucceedsUnderALeaderThatDoesNotKnowCalls(t *testing.T) {
	wantByFailure := map[*Error]error{errUnknownCommand: nil, semaphore.ErrOverloaded: semaphore.ErrOverloaded}
	for failure, want := range wantByFailure {
		testenv.VirtualTime(t, func(t *testing.T) {
			var e Engine
			e.clients.open(newTestClock(), func() string { return "" })
			defer e.clients.close()
			e.clients.connect(&countingLink{}, 1)
			got := errors.New("no answer")
			e.CancelCall(Holder{}, "key", "call", func(err error) { got = err })
			e.clients.handleAnswers(e.clients.term, []answer{{N: e.clients.lastCommandSeq, Failed: failure}})
			if !errors.Is(got, want) {
				t.Errorf("after %v: got %v, want %v", failure, got, want)
			}
		})
	}
}
