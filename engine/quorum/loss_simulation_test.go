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
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// TestSimulationOfDataLoss wipes nodes at any moment, while replicas crash, stop, start and find the address late. It checks the promise in
// doc.go, and learns what a replica has seen by listening on its connections. It also knows every grant that was committed, and so whether
// a pause may be skipped or must come late.
func TestSimulationOfDataLoss(t *testing.T) {
	testenv.Long(t)
	var paused, skipped, goodbyes, stale, missed int
	eachSeed(t, func(t *testing.T, seed uint64) {
		q := simulateLoss(t, seed)
		paused += q.owed
		skipped += q.skipped
		goodbyes += q.goodbyes
		stale += q.stale
		missed += q.missed
	})
	t.Logf("%d cold starts owed a pause, and %d skipped it", paused, skipped)
	t.Logf("%d followers said goodbye, %d replicas had a stale address, and %d grants were lost in a first start", goodbyes, stale, missed)
	seeds := int(simSeeds.Count)
	if seeds >= 10 && (skipped < seeds/2 || paused < seeds/2) {
		t.Errorf("%d cold starts paused and %d skipped the pause, want at least %d of each", paused, skipped, seeds/2)
	}
}

// inquest knows the true order of the states, and what each replica has seen of them.
type inquest struct {
	t *testing.T

	mu        sync.Mutex
	order     map[quorum.Last]int // order numbers the batches as they first reach a node.
	witnesses []*witness
	allowed   time.Time // allowed is when grants may begin, unless data is lost again.
	owed      int       // owed counts the cold starts that had to pause.
	trace     []string

	grants    map[string]*witness // grants has the leaders of the committed grants that no loss has been declared for, by key.
	lastGrant int
	skipped   int // skipped counts the cold starts that skipped the pause.

	unpaid map[string]*witness // unpaid has the grants that a first start has lost, as grants has them, until a pause comes.

	goodbyes, stale, missed int // These count what the test logs.
}

// witness is one run of a replica.
type witness struct {
	*replica
	cut   []bool    // cut says which nodes it does not reach.
	since time.Time // since is when it began to reach a majority. It is zero if it does not.
	seen  []sighting

	listed map[string]time.Time // listed says when it last listed each of its followers.
	reign  *quorum.Reign        // reign is its last one.
	ledAt  time.Time            // ledAt is when that began.

	oldPrimary *quorum.Memory // oldPrimary is where the address of its only node leads before staleUntil.
	staleUntil time.Time
}

// sighting is a state that was newer than all that the witness had seen before.
type sighting struct {
	at      time.Time
	last    quorum.Last
	longest time.Duration
}

func (q *inquest) note(format string, args ...any) {
	q.trace = append(q.trace, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

// tap is a node whose connections tell the inquest what passes.
type tap struct {
	quorum.Node
	q *inquest
	w *witness
}

type tappedConn struct {
	quorum.Conn
	tap
}

func (t tap) Connect(ctx context.Context) (quorum.Conn, error) {
	if time.Now().Before(t.w.staleUntil) {
		conn, err := t.w.oldPrimary.Connect(ctx)
		return staleConn{conn, t}, err
	}
	conn, err := t.Node.Connect(ctx)
	return tappedConn{conn, t}, err
}

// staleConn leads to a primary that the other replicas have left.
type staleConn struct {
	quorum.Conn
	tap
}

func (c staleConn) Record(ctx context.Context) (quorum.Record, error) {
	if !time.Now().Before(c.w.staleUntil) {
		return quorum.Record{}, errCut
	}
	record, err := c.Conn.Record(ctx)
	record.Left = true
	return shared(record, err)
}

func (c staleConn) Promise(_ context.Context, p quorum.Promise, _ quorum.Cluster) (quorum.Record, error) {
	c.q.t.Errorf("%s campaigns on the old primary, want it to wait for the new address", p.Replica)
	return quorum.Record{}, errCut
}

func (c tappedConn) Record(ctx context.Context) (quorum.Record, error) {
	return c.see(c.Conn.Record(ctx))
}

// Promise counts as a sighting, because a vote shows a candidate the node's state as a poll does.
func (c tappedConn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	return c.see(c.Conn.Promise(ctx, p, cluster))
}

// see notes the state that a node shows to the witness, and passes the answer on.
func (t tap) see(record quorum.Record, err error) (quorum.Record, error) {
	t.q.mu.Lock()
	defer t.q.mu.Unlock()
	seen := t.w.seen
	if err == nil && record.Remembers && (len(seen) == 0 || t.q.order[record.Last] > t.q.order[seen[len(seen)-1].last]) {
		t.w.seen = append(seen, sighting{time.Now(), record.Last, record.Longest})
	}
	return shared(record, err)
}

func (c tappedConn) Report(ctx context.Context, report quorum.Report, durable bool) error {
	return c.Conn.(quorum.Reporter).Report(ctx, report, durable)
}

func (c tappedConn) Write(ctx context.Context, p quorum.Promise, prev, last quorum.Last, batch []quorum.Entry) error {
	c.q.number(last)
	return c.Conn.Write(ctx, p, prev, last, batch)
}

func (c tappedConn) End(ctx context.Context, p quorum.Promise, parts int, last quorum.Last) error {
	c.q.number(last)
	return c.Conn.End(ctx, p, parts, last)
}

func (q *inquest) number(last quorum.Last) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.order[last] == 0 {
		q.order[last] = len(q.order) + 1
	}
}

// owedPause returns the longest TTL in the newest state that the witness saw before the term. If it saw several states while the cold
// start was waiting, any of them may count.
func (w *witness) owedPause(term int64, began time.Time) time.Duration {
	var owed time.Duration
	for _, s := range w.seen {
		switch {
		case s.at.Before(began):
			owed = s.longest
		case s.last.Term != term:
			owed = min(owed, s.longest)
		}
	}
	return owed
}

// check is called as a reign begins.
func (q *inquest) check(leader *witness, name string, reign *quorum.Reign) {
	pause, term := pauseOf(reign), reign.Term()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.note("%s leads in term %d after %s, and pauses for %v", name, term, reign.Why(), pause)
	leader.reign = reign
	leader.ledAt = time.Now()
	q.trackUnpaid(reign)
	if reign.SkippedPause() {
		q.checkSkip(leader, reign)
	} else if reign.Why() == "cold_start" {
		maps.DeleteFunc(q.grants, func(key string, _ *witness) bool { return reign.State()[key] == "" })
		began := time.Now().Add(-time.Second - 100*time.Millisecond) // The votes came a few round trips before the second.
		var owed time.Duration
		for _, w := range q.witnesses {
			if !w.since.IsZero() && w.since.Before(began) {
				owed = max(owed, w.owedPause(term, began))
			}
		}
		if owed > 0 {
			q.owed++
		}
		q.allowed = began.Add(owed)
	}
	if owed := time.Until(q.allowed); pause < owed {
		q.t.Errorf("%s pauses for %v in term %d, but %v are owed", name, pause, term, owed)
	}
}

// trackUnpaid notes the grants that a reign has lost by taking the nodes for new, and those that it makes up for.
func (q *inquest) trackUnpaid(reign *quorum.Reign) {
	state := reign.State()
	if state[quorum.KeyIncomplete] != "" {
		clear(q.unpaid)
	} else if reign.Why() == "cold_start" && !reign.SkippedPause() {
		q.missed += len(q.grants)
		maps.Copy(q.unpaid, q.grants)
	}
	maps.DeleteFunc(q.unpaid, func(key string, _ *witness) bool { return state[key] != "" })
}

// checkSkip allows a skipped pause to hide only the grants of a stranger: a replica that the leader did not list within a minute, and
// that did not reach the nodes in time.
func (q *inquest) checkSkip(leader *witness, reign *quorum.Reign) {
	q.skipped++
	for key, by := range q.grants {
		if reign.State()[key] != "" {
			continue
		}
		known := by == leader || time.Since(leader.listed[by.name]) < time.Minute
		inTime := !by.since.IsZero() && time.Since(by.since) > 1100*time.Millisecond
		if known || inTime {
			q.t.Errorf("%s skips the pause without %s of %s, which it knew: %t, and which was in time: %t",
				leader.name, key, by.name, known, inTime)
		}
		q.note("the skip hides %s of %s", key, by.name)
		delete(q.grants, key)
	}
}

// listFollowers stores which other replicas reach the nodes. Those stand for the ones that are connected to the leader, and
// exchange their skips with it. If one of them has seen an unpaid grant lost, the reign must commit nothing more.
func (q *inquest) listFollowers(leader *witness, reign *quorum.Reign) {
	q.mu.Lock()
	var names []string
	var informed []*witness
	for _, w := range q.witnesses {
		if w != leader && !w.since.IsZero() {
			names = append(names, w.name)
			if followed, _ := w.Leader(); followed.Announce == "http://"+leader.name {
				w.MergeSkips(reign.MergeSkips(w.MergeSkips(nil)))
				if !slices.Contains(w.cut, true) && time.Since(w.since) > time.Second && time.Since(leader.ledAt) > time.Second {
					informed = append(informed, w)
				}
			}
		}
	}
	q.mu.Unlock()
	reign.Write([]quorum.Entry{{Key: quorum.KeyFollowers, Value: strings.Join(names, " ")}}, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		for _, name := range names {
			leader.listed[name] = time.Now()
		}
		for key, by := range q.unpaid {
			if by == leader || slices.Contains(informed, by) {
				q.t.Errorf("a first start has lost %s of %s, which is back; %s goes on, want a pause", key, by.name, leader.name)
			}
		}
	})
}

// grant writes a lease under a key of its own, and notes when that is committed.
func (q *inquest) grant(leader *witness, reign *quorum.Reign, lasts time.Duration) {
	q.mu.Lock()
	q.lastGrant++
	key := fmt.Sprint("grant/", q.lastGrant)
	q.mu.Unlock()
	reign.Write([]quorum.Entry{ttl(lasts), {Key: key, Value: "1"}}, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.grants[key] = leader
	})
}

// lead grants leases of changing lengths. As the engine does, it keeps the longest TTL during a pause, which it soon ends.
func (q *inquest) lead(w *witness, name string, reign *quorum.Reign, random *rand.Rand) {
	q.check(w, name, reign)
	reign.Write([]quorum.Entry{{Key: quorum.KeyIncomplete}}, nil)
	for {
		q.listFollowers(w, reign)
		select {
		case <-time.After(time.Duration(random.IntN(1500)) * time.Millisecond):
		case <-reign.Done():
			return
		}
		if pauseOf(reign) == 0 {
			q.grant(w, reign, time.Duration(1+random.IntN(100))*time.Minute)
		} else if random.IntN(3) == 0 {
			q.release(name + " resumes")
			reign.EndRest()
		}
	}
}

// release notes that no pause is owed any more. After a loss, the next cold start decides anew.
func (q *inquest) release(why string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.note("%s", why)
	q.allowed = time.Time{}
}

// connect cuts a witness off from some nodes, or lets it reach them again.
func (q *inquest) connect(w *witness, reaches bool, nodes ...int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.note("%s reaches %v: %t", w.name, nodes, reaches)
	for _, n := range nodes {
		w.cut[n] = !reaches
	}
	if reached := slices.DeleteFunc(slices.Clone(w.cut), func(cut bool) bool { return cut }); len(reached) <= len(w.cut)/2 {
		w.since = time.Time{}
	} else if w.since.IsZero() || !reaches {
		w.since = time.Now().Add(max(0, time.Until(w.staleUntil)))
	}
}

// sayGoodbye has a follower tell its leader that it stops. It reports false if the replica is no follower.
func (q *inquest) sayGoodbye(w *witness) bool {
	goodbye := w.Retire()
	if goodbye == nil {
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.note("%s says %+v", w.name, *goodbye)
	q.goodbyes++
	for _, leader := range q.witnesses {
		if leader.reign != nil { // A goodbye is resent to the next leader, so any may get it.
			leader.reign.Dismiss(*goodbye)
		}
	}
	return true
}

// start starts a replica whose calls take up to 5 ms each way. For the time stale, it finds a copy of the only node as it is now.
func (q *inquest) start(c *cluster, name string, seed uint64, stale time.Duration) *witness {
	w := &witness{cut: make([]bool, c.size), staleUntil: time.Now().Add(stale), listed: map[string]time.Time{}}
	w.since = w.staleUntil
	if stale > 0 {
		q.stale++
		w.oldPrimary = quorum.NewMemory("old")
		w.oldPrimary.Restart(c.nodes[0].Snapshot())
		w.oldPrimary.DeleteKey(quorum.KeySecret)
	}
	w.replica = c.start(name, func(cfg *quorum.Config) {
		for n, node := range cfg.Nodes {
			wire := node.(*quorumtest.Wire)
			wire.Set(func(_ context.Context, _ string, deliver func() error) error {
				time.Sleep(rand.N(5 * time.Millisecond))
				q.mu.Lock()
				cut := w.cut[n]
				q.mu.Unlock()
				if cut {
					return errCut
				}
				defer time.Sleep(rand.N(5 * time.Millisecond))
				return deliver()
			})
			wire.Node = tap{wire.Node, q, w}
		}
		random := rand.New(rand.NewPCG(seed, 1))
		cfg.Lead = func(reign *quorum.Reign) { q.lead(w, name, reign, random) }
	})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.note("%s starts, with a stale address for %v", name, stale)
	q.witnesses = append(q.witnesses, w)
	return w
}

func simulateLoss(t *testing.T, seed uint64) *inquest {
	r := rand.New(rand.NewPCG(seed, 0))
	c := newCluster(t, []int{1, 1, 3, 3, 5}[r.IntN(5)])
	q := &inquest{t: t, order: map[quorum.Last]int{}, grants: map[string]*witness{}, unpaid: map[string]*witness{}}
	every := r.Perm(c.size)
	running := make([]*witness, 2+r.IntN(2))
	for i := range running {
		running[i] = q.start(c, fmt.Sprint("r", i), r.Uint64(), 0)
	}
	old := make([]quorum.Snapshot, c.size)
	crashes := r.IntN(2) == 0 // A replica that has crashed forces a pause for a minute, so only half of the runs have any.
	deploys := rand.New(rand.NewPCG(seed, 2))
	replace := func(i, step int, seed uint64) {
		q.connect(running[i], false, every...)
		running[i].Close()
		var stale time.Duration
		if c.size == 1 && deploys.IntN(3) == 0 {
			stale = time.Duration(1+deploys.IntN(9)) * time.Second
		}
		running[i] = q.start(c, fmt.Sprintf("r%d-%d", i, step), seed, stale)
	}
	for step := range 60 {
		time.Sleep(time.Duration(r.IntN(2)*r.IntN(3000)) * time.Millisecond) // Every other fault comes together with the last one.
		i, n := r.IntN(len(running)), r.IntN(c.size)
		switch r.IntN(10) {
		case 0:
			q.connect(running[i], false, n)
		case 1:
			q.connect(running[i], false, every...)
		case 2, 3, 4:
			q.connect(running[i], true, every...)
		case 5, 6:
			if crashes {
				replace(i, step, r.Uint64())
				continue
			}
			if deploys.IntN(2) == 0 && q.sayGoodbye(running[i]) {
				replace(i, step, deploys.Uint64())
			}
			time.Sleep(5 * time.Second)
		case 7:
			old[n] = c.nodes[n].Snapshot()
		default:
			lost := r.Perm(c.size)[r.IntN(2):]
			empty := r.IntN(3) > 0
			q.release(fmt.Sprintf("%v lose their data, all of it: %t", lost, empty))
			for _, n := range lost {
				if empty {
					c.nodes[n].Forget()
				} else {
					c.nodes[n].Restart(old[n])
				}
			}
		}
	}
	for _, w := range running {
		q.connect(w, true, every...)
	}
	time.Sleep(15 * time.Second)
	for _, w := range running {
		if leader, _ := w.Leader(); leader.ID == "" {
			t.Errorf("%s knows no leader after the faults: %v", w.name, w.Nodes())
		}
	}
	for _, w := range running {
		w.Close()
	}
	if t.Failed() {
		t.Log(strings.Join(q.trace, "\n"))
	}
	return q
}
