package engine

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

// These tests check each bound of clients_backlog.go from both sides. They repeat its numbers, since the documentation
// of Backlog and FarBehind promises them.

// receiptConn stands in for a leader that never answers. It keeps the numbers of the commands that ask for a receipt.
type receiptConn struct{ asked []int64 }

func (l *receiptConn) command(c command) {
	if c.Receipt {
		l.asked = append(l.asked, c.N)
	}
}

// withBareClients runs a test on an engine that has only its clients, which are connected to l in term 1. Nothing runs
// in the background, so the first command of the test has the number 1.
func withBareClients(t *testing.T, test func(t *testing.T, e *Engine, l *receiptConn)) {
	synctest.Test(t, func(t *testing.T) {
		e, l := &Engine{}, &receiptConn{}
		e.clients.open(newTestClock(), func() string { return "" })
		defer e.clients.close()
		e.clients.connect(l, 1)
		test(t, e, l)
	})
}

// sendUpTo sends commands until the last one has this number.
func sendUpTo(e *Engine, commandSeq int64) {
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	for e.clients.lastCommandSeq < commandSeq {
		e.clients.send(command{Ping: true}, nil)
	}
}

func TestALeaderIsBehindFrom2500CommandsAndFarBehindFrom6000(t *testing.T) {
	withBareClients(t, func(t *testing.T, e *Engine, _ *receiptConn) {
		type lag struct{ behind, farBehind bool }
		for _, step := range []struct {
			sent, applied int64
			want          lag
		}{
			{sent: 2499},
			{sent: 2500, want: lag{behind: true}},
			{sent: 5999, want: lag{behind: true}},
			{sent: 6000, want: lag{behind: true, farBehind: true}},
			{sent: 6500, want: lag{behind: true, farBehind: true}},
			{sent: 6500, applied: 999, want: lag{behind: true, farBehind: true}},
			{sent: 6500, applied: 1000, want: lag{behind: true}},
			{sent: 6500, applied: 4499, want: lag{behind: true}},
			{sent: 6500, applied: 4500},
		} {
			sendUpTo(e, step.sent)
			e.clients.handleAnswers(1, []answer{{N: step.applied}})

			if got := (lag{e.Backlog() != nil, e.FarBehind()}); got != step.want {
				t.Errorf("%d commands sent and %d applied: got %+v, want %+v", step.sent, step.applied, got, step.want)
			}
		}
	})
}

func TestACallerPausesUntilTheLeaderIsWithin2000Commands(t *testing.T) {
	withBareClients(t, func(t *testing.T, e *Engine, _ *receiptConn) {
		sendUpTo(e, 4000)
		caughtUp := e.Backlog()
		sendUpTo(e, 8000)

		e.clients.handleAnswers(1, []answer{{N: 1999}})
		checkPaused(t, "after the answer to command 1,999", caughtUp, true)

		e.clients.handleAnswers(1, []answer{{N: 2000, Receipt: true}})
		checkPaused(t, "after the receipt of command 2,000", caughtUp, false)
	})
}

// Requests must still be read while there is no leader, because their waits are counted from that moment.
func TestOnlyCommandsThatAreSentToALeaderAtOnceAskForReceipts(t *testing.T) {
	withBareClients(t, func(t *testing.T, e *Engine, first *receiptConn) {
		sendUpTo(e, 1499)
		e.clients.disconnect(first)
		sendUpTo(e, 5000)
		checkPaused(t, "a caller without a leader", e.Backlog(), false)

		next := &receiptConn{}
		e.clients.connect(next, 2)
		sendUpTo(e, 5500)

		if !slices.Equal(first.asked, []int64{500, 1000}) || !slices.Equal(next.asked, []int64{5500}) {
			t.Errorf("the leaders were asked for the receipts %v and %v, want [500 1000] and [5500]",
				first.asked, next.asked)
		}
	})
}

func TestOnlyTheEndOfTheCurrentConnectionEndsAPause(t *testing.T) {
	withBareClients(t, func(t *testing.T, e *Engine, earlier *receiptConn) {
		current := &receiptConn{}
		e.clients.connect(current, 2)
		sendUpTo(e, 3000)
		caughtUp := e.Backlog()

		e.clients.disconnect(earlier)
		checkPaused(t, "after the end of an earlier connection", caughtUp, true)

		e.clients.disconnect(current)
		checkPaused(t, "after the end of the current connection", caughtUp, false)
		if owed := len(e.clients.receipts); owed != 0 {
			t.Errorf("the next leader would owe %d receipts, want none", owed)
		}
	})
}

func TestAFollowerStopsPausingAfter700msOfSilence(t *testing.T) {
	withBareClients(t, func(t *testing.T, e *Engine, _ *receiptConn) {
		sendUpTo(e, 3000)
		caughtUp := e.Backlog()

		for range 600 * time.Millisecond / contactEvery {
			e.clients.countSilence()
		}
		checkPaused(t, "after 600 ms", caughtUp, true)

		e.clients.countSilence()
		checkPaused(t, "after 700 ms", caughtUp, false)

		sendUpTo(e, 6000)
		e.clients.countSilence()
		checkPaused(t, "a later caller in the same silence", e.Backlog(), false)
	})
}

// A leader in this process cannot be frozen while its callers run, so its silence means that it is behind.
func TestTheLeadersOwnCallersKeepPausingWhileItsLoopIsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		occupyLoop(e, 5*time.Second)
		synctest.Wait()
		sendPings(e, 2*receiptsMax)
		caughtUp := e.Backlog()

		time.Sleep(4 * time.Second)
		checkPaused(t, "during the round", caughtUp, true)

		time.Sleep(2 * time.Second)
		checkPaused(t, "after the round", caughtUp, false)
	})
}

// A leader that has lost its nodes still sends receipts. Its followers must tell their clients to use another.
func TestAReceiptIsNoAnswer(t *testing.T) {
	withBareClients(t, func(t *testing.T, e *Engine, _ *receiptConn) {
		answers := 0
		e.clients.mu.Lock()
		commandSeq := e.clients.send(command{Ping: true}, func(*answer, error) { answers++ })
		e.clients.mu.Unlock()

		e.clients.handleAnswers(1, []answer{{N: commandSeq, Receipt: true}})
		if inContact := e.clients.answered.Load(); inContact || answers != 0 {
			t.Errorf("after a receipt: got %d answers and contact %t, want 0 and false", answers, inContact)
		}

		e.clients.handleAnswers(1, []answer{{N: commandSeq, Receipt: true}, {N: commandSeq}})
		if answers != 1 {
			t.Errorf("after a receipt and an answer in one message: got %d answers, want 1", answers)
		}
	})
}

// answerLog is a follower as the leader sees it. It keeps the kinds of the answers to the command with the number 7.
type answerLog struct {
	connectedServer
	mu    sync.Mutex
	kinds []string
}

func addAnswerLog(l *leader) *answerLog {
	log := &answerLog{serverID: "b", disconnect: func() {}}
	log.send = func(answers []answer) {
		log.mu.Lock()
		defer log.mu.Unlock()
		for _, a := range answers {
			if a.N == 7 && a.Receipt {
				log.kinds = append(log.kinds, "receipt")
			} else if a.N == 7 {
				log.kinds = append(log.kinds, "answer")
			}
		}
	}
	l.addServer(&log.connectedServer)
	return log
}

func (log *answerLog) expect(t *testing.T, when string, want ...string) {
	t.Helper()
	synctest.Wait()
	log.mu.Lock()
	defer log.mu.Unlock()
	if !slices.Equal(log.kinds, want) {
		t.Errorf("%s: got %q, want %q", when, log.kinds, want)
	}
}

// openWithSlowNode returns a leader whose commits take time.
func openWithSlowNode(t *testing.T) *Engine {
	node := quorumtest.NewWire(newMemoryNodes(1)[0])
	e := open(t, Config{Nodes: []Node{node}})
	synctest.Sleep(time.Second) // The first writes are committed meanwhile.
	node.Set(slowCalls)
	t.Cleanup(func() { node.Set(nil) })
	return e
}

func TestAReceiptWaitsForTheCommitOnlyBeyond5000UncommittedRecords(t *testing.T) {
	acquire := mutexRequest("db", noWait)
	acquire.ID = newID()
	receipt, both := []string{"receipt"}, []string{"receipt", "answer"}
	for name, test := range map[string]struct {
		command               command
		uncommitted           int64
		wantAtOnce, wantLater []string
	}{
		"no receipt is asked for": {command{N: 7, Ping: true}, 0, nil, []string{"answer"}},
		"a ping":                  {command{N: 7, Ping: true, Receipt: true}, 0, receipt, both},
		"an acquire":              {command{N: 7, Acquire: &acquire, Receipt: true}, 0, receipt, both},
		"5,000 records":           {command{N: 7, Ping: true, Receipt: true}, 5000, receipt, both},
		"5,001 records":           {command{N: 7, Ping: true, Receipt: true}, 5001, nil, both},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := leaderOf(openWithSlowNode(t))
				follower := addAnswerLog(l)
				l.uncommitted.Add(test.uncommitted)

				l.enqueue(&follower.connectedServer, test.command)

				follower.expect(t, "before the commit", test.wantAtOnce...)
				time.Sleep(10 * callTime)
				follower.expect(t, "after the commit", test.wantLater...)
			})
		})
	}
}

// The second batch is made while the first is on its way to the node, so it is committed by a later call.
func TestARecordCountsAsUncommittedUntilItsOwnBatchIsCommitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := openWithSlowNode(t)
		l := leaderOf(e)
		counts := make(chan int64, 2)
		for _, records := range []int{3, 4} {
			l.push(inboxItem{step: func(time.Duration) {
				for i := range records {
					l.entries = append(l.entries, Entry{Key: fmt.Sprint("policy/", i), Value: "x"})
				}
				l.afterCommit.callbacks = append(l.afterCommit.callbacks, func() { counts <- l.uncommitted.Load() })
			}})
			synctest.Wait()
		}

		got := []int64{l.uncommitted.Load(), <-counts, <-counts}

		if want := []int64{7, 4, 0}; !slices.Equal(got, want) {
			t.Errorf("the uncommitted records at first and after each commit: got %v, want %v", got, want)
		}
	})
}
