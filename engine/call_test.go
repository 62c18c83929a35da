package engine

import (
	"errors"
	"testing"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// A client would repeat a cancel that fails, although a leader of release 0.4 will never understand it.
func TestCancellingACallSucceedsUnderALeaderThatDoesNotKnowCalls(t *testing.T) {
	for failure, want := range map[*Error]error{errUnknownCommand: nil, semaphore.ErrOverloaded: semaphore.ErrOverloaded} {
		testenv.VirtualTime(t, func(t *testing.T) {
			var e Engine
			e.clients.open(newTestClock(), func() string { return "" })
			defer e.clients.close()
			e.clients.connect(&countingLink{}, 1)
			got := errors.New("no answer")
			e.CancelCall(Holder{}, "key", "call", func(err error) { got = err })
			e.clients.handleAnswers([]answer{{N: e.clients.lastCommandSeq, Failed: failure}})
			if !errors.Is(got, want) {
				t.Errorf("after %v: got %v, want %v", failure, got, want)
			}
		})
	}
}
