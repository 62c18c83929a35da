package engine

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/permitd/permitd/engine/semaphore"
)

func TestTheLeadersErrorReachesTheClientThatCancelsACall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var e Engine
		e.clients.open(newTestClock(), func() string { return "" })
		defer e.clients.close()
		e.clients.connect(&countingConn{}, 1)
		got := errors.New("no answer")
		e.CancelCall(Holder{}, "key", "call", func(err error) { got = err })
		e.clients.handleAnswers(e.clients.term, []answer{{N: e.clients.lastCommandSeq, Failed: semaphore.ErrOverloaded}})
		if !errors.Is(got, semaphore.ErrOverloaded) {
			t.Errorf("got %v, want ErrOverloaded", got)
		}
	})
}
