package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// Between any two of Ann's three leases, there are more leases than one step of the leader skips.
func TestASearchForAHolderContinuesAcrossSteps(t *testing.T) {
	t.Parallel()
	e, err := Open(Config{Nodes: []Node{quorum.NewMemory("memory")}})
	testenv.NoError(t, err)
	defer e.Close()
	testenv.NoError(t, e.Ready(t.Context()))
	var want []string
	for i := range 2*leasesSkippedMax + 5 {
		a := Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 10_000, TTL: time.Hour}
		if i%(leasesSkippedMax+2) != 0 {
			requestLease(e, a, notRenewed)
			continue
		}
		a.Holder.Name = "ann"
		want = append(want, requestLease(e, a, notRenewed).awaitGrant(t).ID)
	}

	for count := 1; count <= len(want); count++ {
		list, more, err := e.Leases(t.Context(), LeaseFilter{Holder: "ann", Count: count})
		testenv.NoError(t, err)
		var got []string
		for _, l := range list {
			got = append(got, l.ID)
		}
		if wantMore := count < len(want); !slices.Equal(got, want[:count]) || more != wantMore {
			t.Errorf("got %v and more: %t, want %v and more: %t", got, more, want[:count], wantMore)
		}
	}
	step, err := runOnLeader(t.Context(), e, returnAtOnce, func(l *leader, now time.Duration) (semaphore.LeasePage, error) {
		return l.state.SearchLeases(now, "", "ann", 0, 0, len(want), leasesSkippedMax)
	})
	if err != nil || len(step.List) != 1 {
		t.Errorf("one step has found %d leases, with the error %v; want it to stop after the first", len(step.List), err)
	}
}
