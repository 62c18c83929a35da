package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// sendPings sends as many commands as cause so many receipts.
func sendPings(e *Engine, receipts int) {
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	for range receipts * receiptEvery {
		e.clients.send(command{Ping: true}, nil)
	}
}

// connectToSilentLeader connects the engine to a leader in another process that answers nothing.
func connectToSilentLeader(t *testing.T) (*Engine, leaderConn) {
	e := open(t, Config{})
	synctest.Wait()
	working, silent := e.clients.leaderConn, &countingConn{}
	e.clients.connect(silent, e.clients.term)
	t.Cleanup(func() { e.clients.connect(working, e.clients.term) })
	return e, silent
}

func checkPaused(t *testing.T, who string, caughtUp <-chan struct{}, want bool) {
	t.Helper()
	paused := caughtUp != nil
	select {
	case <-caughtUp:
		paused = false
	default:
	}
	if paused != want {
		t.Errorf("%s: got paused %v, want %v", who, paused, want)
	}
}

// An ordinary answer shows as well as a receipt that the leader has reached a command.
func TestCallersContinueInTheOrderInWhichTheyPaused(t *testing.T) {
	for name, isReceipt := range map[string]bool{"a receipt": true, "an ordinary answer": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, _ := connectToSilentLeader(t)
				sendPings(e, receiptsMax)
				checkPaused(t, "a caller before the backlog", e.Backlog(), false)
				sendPings(e, 1)
				first := e.Backlog()
				sendPings(e, 1)
				second := e.Backlog()
				checkPaused(t, "the first caller, before the answer", first, true)

				firstReceipt := answer{N: receiptEvery, Receipt: isReceipt}
				e.clients.handleAnswers(e.clients.term, []answer{firstReceipt, firstReceipt})

				checkPaused(t, "the first caller", first, false)
				checkPaused(t, "the second caller", second, true)
				if stillOwed := e.clients.unanswered[receiptEvery] != nil; stillOwed != isReceipt {
					t.Errorf("got that the command still waits for its answer %v, want %v", stillOwed, isReceipt)
				}
			})
		})
	}
}

func TestNobodyPausesForALeaderThatIsGone(t *testing.T) {
	for name, test := range map[string]func(e *Engine, l leaderConn){
		"its connection ends": func(e *Engine, l leaderConn) { e.clients.disconnect(l) },
		"it is silent":        func(*Engine, leaderConn) { time.Sleep(receiptTimeout + contactEvery) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, silent := connectToSilentLeader(t)
				sendPings(e, 2*receiptsMax)
				caughtUp := e.Backlog()
				checkPaused(t, "before", caughtUp, true)

				test(e, silent)

				checkPaused(t, "afterwards", caughtUp, false)
			})
		})
	}
}

// A saturated leader may commit late, but its receipts show that it is not frozen.
func TestAFollowerKeepsPausingWhileReceiptsCome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := connectToSilentLeader(t)
		sendPings(e, 2*receiptsMax)
		caughtUp := e.Backlog()

		for i := range int64(3) {
			time.Sleep(receiptTimeout / 2)
			e.clients.handleAnswers(e.clients.term, []answer{{N: (i + 1) * receiptEvery, Receipt: true}})
		}

		checkPaused(t, "the caller", caughtUp, true)
	})
}

// callTime is how long slowCalls makes each call to a node take.
const callTime = 100 * time.Millisecond

func slowCalls(_ context.Context, _ string, deliver func() error) error {
	time.Sleep(callTime)
	return deliver()
}

func TestCommandsThatWaitForTheirCommitAreNoBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := quorumtest.NewWire(newMemoryNodes(1)[0])
		n, cfg := newNetwork(), Config{Now: newTestClock()}
		leader, follower := n.start(t, "a", []Node{node}, cfg), n.start(t, "b", []Node{node}, cfg)
		node.Set(slowCalls)
		defer node.Set(nil)

		sendPings(leader, 2*receiptsMax)
		sendPings(follower, 2*receiptsMax)
		synctest.Wait()

		checkPaused(t, "the leader's caller", leader.Backlog(), false)
		checkPaused(t, "the follower's caller", follower.Backlog(), false)
	})
}

func TestNodesThatAreFarBehindAreABacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := quorumtest.NewWire(newMemoryNodes(1)[0])
		e := newNetwork().start(t, "a", []Node{node}, Config{Now: newTestClock()})
		node.Set(slowCalls)
		defer node.Set(nil)
		request := mutexRequest("db", noWait)
		request.Limit = uncommittedMax + 1
		for range request.Limit {
			e.Ask(request, "", notRenewed, func(Event) {})
		}
		synctest.Wait()

		sendPings(e, 2*receiptsMax)
		synctest.Wait()

		caughtUp := e.Backlog()
		checkPaused(t, "before the commit", caughtUp, true)
		time.Sleep(10 * callTime) // Polls and earlier writes come first.
		checkPaused(t, "after the commit", caughtUp, false)
		sendPings(e, 2*receiptsMax)
		synctest.Wait()
		checkPaused(t, "with the next commands", e.Backlog(), false)
	})
}
