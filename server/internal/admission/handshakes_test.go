package admission

import (
	"net"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestTurnsAlternateBetweenTheOldestAndTheNewestHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q handshakeQueue
		turns := turnsMin(runtime.GOMAXPROCS(0))
		for range turns {
			q.take()
		}
		var order []int
		for i := range 8 {
			go func() {
				q.take()
				order = append(order, i)
				if hasLeft := i == 1 || i == 2; hasLeft {
					q.skip()
				} else {
					q.finish(0, 0)
				}
			}()
			synctest.Wait()
		}

		for range turns {
			q.finish(0, 0)
			synctest.Wait()
		}

		if want := []int{0, 7, 1, 2, 3, 6, 4, 5}; !slices.Equal(order, want) {
			t.Errorf("the handshakes ran in the order %v, want %v", order, want)
		}
		if q.turnsInUse != 0 {
			t.Errorf("%d turns are still in use, want 0", q.turnsInUse)
		}
	})
}

// playRounds models 100 rounds of the scheduler while a flood waits. In each round, every thread serves callers for the
// time calls, and its part of the handshakes that have a turn. playRounds returns the number of turns afterwards.
func playRounds(q *handshakeQueue, calls, work time.Duration) int {
	for range 100 {
		for len(q.waiting) < 2000 {
			q.waiting = append(q.waiting, make(chan struct{}))
		}
		round := calls + work*time.Duration(q.turnsInUse)/time.Duration(runtime.GOMAXPROCS(0))
		for range q.turnsInUse {
			q.finish(round, work)
		}
	}
	return q.turnsInUse
}

func TestHandshakesGetHalfOfABusyServersTime(t *testing.T) {
	const ms = time.Millisecond
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for name, c := range map[string]struct {
		threads            int
		calls, work        time.Duration
		wantBusy, wantIdle int
	}{
		"few callers":                  {threads: 1, calls: ms, work: 2 * ms, wantBusy: 2, wantIdle: 2},
		"hundreds of callers":          {threads: 1, calls: 40 * ms, work: 2 * ms, wantBusy: 20, wantIdle: 2},
		"thousands of callers":         {threads: 1, calls: 120 * ms, work: 2 * ms, wantBusy: 60, wantIdle: 2},
		"a costly key":                 {threads: 1, calls: 120 * ms, work: 10 * ms, wantBusy: 12, wantIdle: 2},
		"eight threads":                {threads: 8, calls: 40 * ms, work: 2 * ms, wantBusy: 160, wantIdle: 7},
		"long rounds grow by 125 ms":   {threads: 1, calls: time.Second, work: 5 * ms, wantBusy: 25, wantIdle: 2},
		"cheap handshakes have limits": {threads: 1, calls: time.Second, work: ms / 100, wantBusy: 125, wantIdle: 2},
	} {
		t.Run(name, func(t *testing.T) {
			runtime.GOMAXPROCS(c.threads)
			var q handshakeQueue
			q.take()

			busy := playRounds(&q, c.calls, c.work)
			idle := playRounds(&q, 0, c.work)

			const roundedOff = 2
			if busy > c.wantBusy || busy < c.wantBusy-roundedOff {
				t.Errorf("got %d turns beside the callers, want %d, or up to %d fewer", busy, c.wantBusy, roundedOff)
			}
			if idle != c.wantIdle {
				t.Errorf("got %d turns after the callers had stopped, want %d", idle, c.wantIdle)
			}
		})
	}
}

func TestPreemptedHandshakesKeepTheirPart(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const round = 210 * time.Millisecond
	var q handshakeQueue

	for range 100 {
		q.take()
		q.finish(round, 25*time.Millisecond+round)
	}

	if got, want := q.turnsAllowed(), 5; got != want {
		t.Errorf("got %d turns, want %d, which run for up to 20 ms each in half of a round", got, want)
	}
}

// A yield takes no virtual time, so this test has a real clock. A slow machine only makes the times longer.
func TestATurnMeasuresItsWaitAndItsWork(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	compute := func() {
		for began := time.Now(); time.Since(began) < time.Millisecond; {
			// Unlike a sleep, this loop keeps the thread.
		}
	}
	near, _ := net.Pipe()
	c := Uncounted(near)

	for range 40 {
		go compute()
		_, err := c.beginTurn()
		testenv.NoError(t, err)
		compute()
		c.endTurn()
	}

	const least = 100 * time.Microsecond
	if q := &c.gate.handshakes; q.round < least || q.work < least {
		t.Errorf("got a round of %v and work of %v, want at least %v for each", q.round, q.work, least)
	}
}
