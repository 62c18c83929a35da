package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
)

// 303 requests wait for a rate of one call a minute. After three minutes, three leases have run out, the fourth is just
// granted, and the last 300 requests are withdrawn. Each withdrawal refunds a grant, which pays for the grant of the
// next waiter, which is withdrawn in turn. Nobody has used those 300 leases, so they must not flood the history.
func TestTheHistoryLeavesOutGrantsThatWereCancelledUnused(t *testing.T) {
	const ran, cancelled = 3, 300
	for _, test := range []struct {
		via      string // via is the kind of the client's connection.
		numbered bool   // numbered says that each request has a Call, as those of the client libraries do.
		want     int    // want is the number of leases in the history.
	}{
		{via: "channel", numbered: true, want: ran},
		{via: "http", want: ran},
		{via: "hold", want: ran},
		{via: "channel", want: ran + cancelled}, // A channel client without Calls may cancel a used lease too.
	} {
		synctest.Test(t, func(t *testing.T) {
			logged := make(chan HistoryEntry, ran+cancelled)
			onEnded := func(entry HistoryEntry) { logged <- entry }
			e := open(t, Config{Nodes: newMemoryNodes(1), Now: newTestClock(), Ended: onEnded})
			limits := &semaphore.Limits{Budgets: map[string]semaphore.Budget{"calls": {Amount: 1, Per: time.Minute}}}
			db := Definition{Limit: 1000, Limits: limits} // With this limit, only the rate makes requests wait.
			if _, _, err := e.Put(t.Context(), "db", db, Condition{}, ""); err != nil {
				t.Fatal(err)
			}
			var requests []*Request
			for i := range ran + cancelled {
				a := Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Wait: 24 * time.Hour}
				a.Holder.Via = test.via
				if test.numbered {
					a.Key = fmt.Sprint("call", i)
					a.Call = Call{ID: a.Key, Attempt: 1}
				}
				requests = append(requests, e.Ask(a, "", notRenewed, func(Event) {}))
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
