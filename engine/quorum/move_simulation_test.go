package quorum_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// Nodes lose data, or a second move runs, before each call of a move in turn and once after the move. The old leader
// keeps running. Whatever the moves return, at most one list may serve, and it needs the lease or a pause.
func TestSimulationOfADisturbedMove(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const events = "rewind a,rewind OLD,empty a,empty OLD,move OLD NEW,move OLD g,move OLD OLD,move NEW OLD"
	schedules := 0
	for _, lists := range []string{"a d", "a abc", "abc def", "abc abd"} {
		from, to, _ := strings.Cut(lists, " ")
		named := strings.NewReplacer("OLD", from, "NEW", to).Replace(events)
		for _, event := range slices.Compact(strings.Split(named, ",")) {
			for _, movedBefore := range []bool{false, true} {
				schedules += disturbedMove{from: from, to: to, movedBefore: movedBefore, event: event}.runAtEachCall(t)
			}
		}
	}
	t.Logf("%d schedules", schedules)
}

// Node a is in both lists, so each mover reads it twice. The whole cancellation is overtaken by the move at each call.
func TestAMoveAndItsCancellationNeverOpenBothLists(t *testing.T) {
	disturbedMove{from: "a", to: "a", event: "move a g"}.runAtEachCall(t)
}

// Servers that restart together all make the same move. No order of their calls may lead to a lasting refusal.
func TestSimulationOfEqualMovesAtOnce(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed uint64) {
		for _, lists := range []string{"a d", "a abc", "abc def", "abc abd"} {
			from, to, _ := strings.Cut(lists, " ")
			nodes := newCluster(t, 6)
			nodes.replay("serve " + from)
			var movers sync.WaitGroup
			for mover := range uint64(4) {
				random := rand.New(rand.NewPCG(seed, mover))
				delay := func(_ context.Context, _ string, deliver func() error) error {
					time.Sleep(time.Duration(random.Int64N(int64(time.Millisecond) << random.IntN(8))))
					return deliver()
				}
				movers.Go(func() { _ = move(nodes.subset(from), nodes.subset(to), delay) }) // Another mover may win.
			}
			movers.Wait()

			_, err := nodes.ensureMoved(from, to, "", nil)

			testenv.NoError(t, err)
			nodes.expectLease(to)
		}
	})
}

// disturbedMove is one schedule.
type disturbedMove struct {
	from, to string
	// movedBefore says that the cluster has been on the new nodes before. They then have outdated data, and the
	// snapshots of the old nodes have the marks of that move.
	movedBefore bool
	// event is "rewind NODES", which restarts them from their snapshots, "empty NODES", or "move NODES NODES".
	event string
	// call is the number of calls that the move makes before the event.
	call int
}

// runAtEachCall runs the schedule with each value of call, and returns the number of runs.
func (d disturbedMove) runAtEachCall(t *testing.T) int {
	for over := false; !over; d.call++ {
		over = true // This ends the loop if the schedule is aborted.
		t.Run(fmt.Sprintf("%+v", d), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { over = d.run(t) })
		})
	}
	return d.call
}

// run runs the schedule, and reports whether the move was over before the event.
func (d disturbedMove) run(t *testing.T) (over bool) {
	nodes := newCluster(t, 7)
	nodes.subset(d.from).mustServe(quorum.Entry{Key: "fence", Value: "1"})
	rewind := nodes.takeSnapshots()
	if d.movedBefore {
		nodes.replay(fmt.Sprint("move ", d.from, " ", d.to, ", try ", d.to))
		rewind = nodes.takeSnapshots()
		nodes.replay(fmt.Sprint("move ", d.to, " ", d.from))
	}
	old := nodes.startWithLease(d.from)
	happen := func() {
		switch words := strings.Fields(d.event); words[0] {
		case "move":
			_ = move(nodes.subset(words[1]), nodes.subset(words[2]), nil) // It may be refused.
		case "rewind":
			rewind(words[1])
		default:
			nodes.replay(d.event)
		}
	}

	calls := 0
	err := move(nodes.subset(d.from), nodes.subset(d.to), func(_ context.Context, _ string, deliver func() error) error {
		if calls == d.call {
			v := nodes.viewOf(d.from)
			if v.some(func(n nodeView) bool { return n.list != v.list || strings.HasPrefix(n.status, "moved") }) {
				time.Sleep(300 * time.Millisecond) // The guarantees exclude a mark that is lost before a server sees it.
			}
			happen()
		}
		calls++
		return deliver()
	})
	over = calls <= d.call
	if over {
		time.Sleep(time.Second)
		happen()
	} else if err != nil {
		_, _ = nodes.ensureMoved(d.from, d.to, "", nil) // A server tries again, and may be refused.
	}
	time.Sleep(7 * time.Second)

	d.check(nodes, old)
	return over
}

// check starts a server on each list that is in service, unless the old leader serves there.
func (d disturbedMove) check(nodes *cluster, old *server) {
	isSafe := map[string]bool{} // isSafe has an entry for each list that serves.
	if old.isLeader() {
		isSafe[d.from] = true // The first leadership has granted the lease itself.
		for len(old.leaderships) > 0 {
			isSafe[d.from] = protectsLease(<-old.leaderships)
		}
	}
	words := strings.Fields(d.event)
	for _, list := range []string{d.from, d.to, "g"} {
		// The guarantees exclude a new server on nodes that have lost their marks, or most of their data.
		lostMost := words[0] != "move" && (list == d.from || strings.HasPrefix(list, "ab") && len(words[1]) > 1)
		if _, serves := isSafe[list]; serves || lostMost || !nodes.viewOf(list).inService() {
			continue
		}
		if leadership, err := nodes.subset(list).serve(); err == nil {
			isSafe[list] = protectsLease(leadership)
		}
	}
	if len(isSafe) > 1 {
		nodes.t.Errorf("the lists %v serve, want at most one", slices.Sorted(maps.Keys(isSafe)))
	}
	for list, safe := range isSafe {
		if !safe {
			nodes.t.Errorf("%s serves without the lease, want the lease or a pause", list)
		}
	}
}

func (c *cluster) viewOf(list string) storeView { return (&twoStores{cluster: c}).view(list, nil) }
