package semaphore

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// A waiter is told why it waits, such as for permits or for a budget. The state looks for changed causes every 2 s, in
// slices of itemsPerSlice waiters (queues_position.go). w.do runs calls in the script language of script_test.go.

// causesHeard lets time pass, and returns the causes that each waiter is told meanwhile.
func (w *scriptRunner) causesHeard(t *testing.T, d time.Duration) map[string][]string {
	t.Helper()
	heard := map[string][]string{}
	for end := w.now + d; w.now < end; {
		w.now = min(end, max(w.now, w.Next()))
		w.Expire(w.now)
		for _, e := range takeAudited(t, w.State, w.records) {
			if e.Waiting != nil {
				heard[e.ID] = append(heard[e.ID], e.Waiting.Obstacle.Cause+" at "+e.Waiting.Obstacle.Semaphore)
			}
		}
	}
	return heard
}

// In each case h is granted first, and the waiter w must get the messages in want after the change.
func TestAWaiterHearsOnceThatTheCauseOfItsWaitHasChanged(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		before []string
		change string
		want   []string
	}{
		"a full semaphore is resumed": {
			before: []string{"put db limit=1", "h: acquire db", "put db limit=1 paused", "w: acquire db wait=1h"},
			change: "put db limit=1", want: []string{"permits at db"},
		},
		"a full semaphore is paused": {
			before: []string{"put db limit=1", "h: acquire db", "w: acquire db wait=1h"},
			change: "put db limit=1 paused", want: []string{"paused at db"},
		},
		"a holder asks for a backoff": {
			before: []string{"put db limit=1 rate=99/1s", "h: acquire db", "w: acquire db wait=1h"},
			change: "release h backoff=1m", want: []string{"backoff at db"},
		},
		"a budget refills for a waiter that is not first": {
			before: []string{
				"put db limit=1 rate=10/10s", "h: acquire db cost=10", "a: acquire db cost=0 wait=1h",
				"w: acquire db cost=6 wait=1h",
			},
			change: "after 5s", want: []string{"permits at db"},
		},
		"a tenant's cap is raised": {
			before: []string{"put db limit=1 share_by=tenant share_max=1", "h: acquire db", "w: acquire db wait=1h"},
			change: "put db limit=1 share_by=tenant", want: []string{"permits at db"},
		},
		"another of its semaphores is in the way": {
			before: []string{
				"put db limit=1", "put gpu limit=1", "h: acquire db", "g: acquire gpu", "w: acquire db gpu wait=1h",
			},
			change: "release h", want: []string{"permits at gpu"},
		},
		"a rate serves those ahead": {
			before: []string{
				"put db limit=9 rate=1/2s", "h: consume db", "a: consume db wait=1h", "w: consume db wait=1h",
			},
			change: "after 1s", want: []string{"budget at db"}, // This message is for its new position.
		},
		"a budget stays short": {
			before: []string{"put db limit=1 rate=1/1h", "h: consume db", "w: acquire db wait=1h"},
			change: "after 1s", want: nil,
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newScriptRunner()
			w.do(t, test.before...)
			w.do(t, test.change)

			soon := w.causesHeard(t, 4*time.Second)["w"]
			later := w.causesHeard(t, 15*time.Second)["w"]

			if !slices.Equal(soon, test.want) {
				t.Errorf("within 4 s: got %q, want %q", soon, test.want)
			}
			if len(later) > 0 {
				t.Errorf("afterwards: got %q, want no message", later)
			}
		})
	}
}

func TestAllWaitersOfALongQueueHearOfAPause(t *testing.T) {
	t.Parallel()
	const waiters = 2*itemsPerSlice + 1
	room := newWaitingRoom(t, "put db limit=1") // It lists the waiters in room.visitors (state_position_test.go).
	for range 1 + waiters {
		room.join("" /* tenant */, 0 /* priority */, "db")
	}
	room.do(t, "put db limit=1 paused")

	heard := room.causesHeard(t, 4*time.Second)

	for _, v := range room.visitors {
		if got, want := fmt.Sprint(heard[v.ID]), "[paused at db]"; got != want {
			t.Fatalf("waiter %s: got %s, want %s", v.ID, got, want)
		}
	}
}

func TestManyShortQueuesAreCheckedInSlices(t *testing.T) {
	t.Parallel()
	const queues = 2*itemsPerSlice + 1
	for name, gap := range map[string]time.Duration{
		"they began together": 0, "they began one by one": time.Microsecond,
	} {
		t.Run(name, func(t *testing.T) {
			s := New(queues)
			now := time.Hour
			for i := range queues {
				now += gap
				wants := []Want{{Semaphore: fmt.Sprint("db", i), Permits: 1}}
				s.Acquire(now, Acquire{ID: fmt.Sprint("holder", i), Wants: wants, Limit: 1})
				s.Acquire(now, Acquire{ID: fmt.Sprint("waiter", i), Wants: wants, Wait: time.Hour})
			}
			s.Take()
			s.BeginRecoveryPause(now + time.Minute) // This changes the cause of every wait.

			var toldPerWakeUp []int
			for s.Next() < now+3*time.Second {
				s.Expire(s.Next())
				_, events := s.Take()
				if len(events) > 0 {
					toldPerWakeUp = append(toldPerWakeUp, len(events))
				}
			}

			if want := []int{itemsPerSlice, itemsPerSlice, 1}; !slices.Equal(toldPerWakeUp, want) {
				t.Errorf("waiters told at each wake-up: got %v, want %v", toldPerWakeUp, want)
			}
		})
	}
}

func TestNoCausesAreCheckedWhileNobodyWaits(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put db limit=1 ttl=1h", "h: acquire db", "w: acquire db wait=5s")

	w.do(t, "after 2m")

	if idle := w.Next() - w.now; idle <= causeCheckInterval {
		t.Errorf("got the next wake-up in %v, want none before the lease ends", idle)
	}
}
