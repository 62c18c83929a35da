package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// Each cancel refunds a grant that was on its way. The refund pays for the grant of the next waiter, which is being cancelled too.
func TestTheHistoryLeavesOutGrantsThatWereCancelledUnused(t *testing.T) {
	const ran, cancelled = 3, 300
	for _, test := range []struct {
		via      string
		numbered bool
		want     int
	}{
		{"channel", true, ran},
		{"http", false, ran},
		{"hold", false, ran},
		{"channel", false, ran + cancelled}, // a client that does not number its calls may cancel a lease that it has used
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			logged := make(chan HistoryEntry, ran+cancelled)
			e := open(t, Config{Nodes: newMemoryNodes(1), Now: newTestClock(), Ended: func(entry HistoryEntry) { logged <- entry }})
			limits := &semaphore.Limits{Budgets: map[string]semaphore.Budget{"calls": {Amount: 1, Per: time.Minute}}}
			if _, _, err := e.Put(t.Context(), "db", Definition{Limit: 1000, Limits: limits}, Condition{}, ""); err != nil {
				t.Fatal(err)
			}
			var requests []*Request
			for i := range ran + cancelled {
				a := Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Wait: 24 * time.Hour, Holder: Holder{Via: test.via}}
				if test.numbered {
					a.Key = fmt.Sprint("call", i)
					a.Call = Call{ID: a.Key, Attempt: 1}
				}
				requests = append(requests, e.Ask(a, "", false, func(Event) {}))
			}
			time.Sleep(ran*time.Minute + time.Second)
			for _, r := range requests[ran:] {
				r.Withdraw()
			}
			synctest.Wait()
			h, err := e.History(t.Context(), HistoryFilter{Semaphore: "db", Count: 1000})
			if err != nil || len(h.Entries) != test.want || len(logged) != test.want {
				t.Errorf("%+v: %d leases in the history, %d in the log, %v", test, len(h.Entries), len(logged), err)
			}
		})
	}
}
