package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// Each schedule here is the reason for a rule of the protocol: without the rule it breaks a guarantee, and make mutate sees that it does.
// Replicas hold elections when the schedule says so, and messages arrive when it lets them. Time stands still but for sleeps.

const a, b, c = 0, 1, 2 // the nodes

var all = []int{a, b, c}

// stage is where a schedule is played.
type stage struct {
	*testing.T
	*cluster
	term    int64
	players []*player
}

func play(t *testing.T, schedule func(*stage)) {
	t.Helper()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := &stage{T: t, cluster: newCluster(t, 3), term: time.Now().Unix()}
		defer func() {
			for _, p := range s.players {
				p.dies()
			}
		}()
		schedule(s)
	})
}

// player is a replica that holds elections by hand, unless it lives.
type player struct {
	*replica
	s     *stage
	roads []*road // to the nodes
	last  *quorum.Reign
	dead  bool
}

// enter starts a replica that does nothing by itself, and does not wait in a cold start.
func (s *stage) enter(name string) *player {
	return s.join(name, quorum.OpenByHand, func(cfg *quorum.Config) { cfg.Hasty = true })
}

func (s *stage) join(name string, open func(quorum.Config) (*quorum.Replica, error), options ...func(*quorum.Config)) *player {
	p := &player{s: s}
	for range all {
		p.roads = append(p.roads, &road{held: map[string]*held{}})
	}
	p.replica = s.open(name, open, append(options, func(cfg *quorum.Config) {
		for i := range cfg.Nodes {
			cfg.Nodes[i].(*quorumtest.Wire).Set(p.roads[i].pass)
		}
	}))
	s.players = append(s.players, p)
	synctest.Wait()
	return p
}

// elect has the player hold an election in a new term. It returns when that is over or waits for messages that are held.
func (p *player) elect() {
	p.s.term++
	go p.Elect(p.s.Context(), p.s.term)
	synctest.Wait()
}

// electAfter has a node promise before the others, so that it is reloaded if it is out.
func (p *player) electAfter(first int) {
	others := slices.DeleteFunc(slices.Clone(all), func(n int) bool { return n == first })
	p.hold("promise", others...)
	p.elect()
	p.let("promise", others...)
}

// leads says whether the player leads, as far as it knows.
func (p *player) leads() bool {
	for len(p.terms) > 0 {
		p.last = <-p.terms
	}
	if p.last == nil {
		return false
	}
	select {
	case <-p.last.Done():
		return false
	default:
		return true
	}
}

// write sends a batch. The result becomes true when it is committed.
func (p *player) write(entries ...quorum.Entry) (committed *bool) {
	p.s.Helper()
	if !p.leads() {
		p.s.Fatalf("%s does not lead: %+v", p.name, p.Nodes())
	}
	committed = new(bool)
	p.last.Write(entries, func() { *committed = true })
	synctest.Wait()
	return committed
}

// dies ends the player without a word to the nodes. What is on its way is lost.
func (p *player) dies() {
	if !p.dead {
		p.dead = true
		p.cut(all...)
		p.Close()
	}
}

// cut loses all messages to some nodes from now on, and those that are held.
func (p *player) cut(nodes ...int) {
	for _, n := range nodes {
		p.roads[n].close(true)
	}
}

// mend ends a cut. The player is connected when it returns.
func (p *player) mend(nodes ...int) {
	for _, n := range nodes {
		p.roads[n].close(false)
	}
	p.s.reconnect()
}

// hold keeps messages of a kind to some nodes on their way until let.
func (p *player) hold(op string, nodes ...int) {
	for _, n := range nodes {
		p.roads[n].hold(op)
	}
}

func (p *player) let(op string, nodes ...int) {
	for _, n := range nodes {
		if held := p.roads[n].leave(op); held != nil { // else the road was cut
			close(held.arrive)
		}
		synctest.Wait()
	}
}

// reconnect gives the replicas time to connect again to nodes that they have lost.
func (s *stage) reconnect() {
	time.Sleep(300 * time.Millisecond)
	synctest.Wait()
}

// road is the way from a replica to a node.
type road struct {
	mu   sync.Mutex
	cut  bool
	held map[string]*held // by kind of message
}

// held messages arrive or are lost.
type held struct {
	arrive chan struct{} // one for each; closed: all
	lost   chan struct{}
}

var errCut = errors.New("connection reset")

func (r *road) pass(ctx context.Context, op string, deliver func() error) error {
	r.mu.Lock()
	cut, held := r.cut, r.held[op]
	r.mu.Unlock()
	if cut {
		return errCut
	}
	if held == nil {
		return deliver()
	}
	answer := make(chan error, 1)
	go func() {
		select {
		case <-held.arrive:
			answer <- deliver()
		case <-held.lost:
			answer <- errCut
		}
	}()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (r *road) hold(op string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.held[op] = &held{make(chan struct{}), make(chan struct{})}
}

// leave holds messages of this kind no more, but for those that are held already.
func (r *road) leave(op string) *held {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.held[op]
	delete(r.held, op)
	return h
}

func (r *road) close(cut bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cut = cut
	for _, held := range r.held {
		close(held.lost)
	}
	clear(r.held)
}

// before has a replica commit x=old on all nodes, and die.
func (s *stage) before() {
	p := s.enter("before")
	p.elect()
	if !*p.write(quorum.Entry{"x", "old"}, quorum.Entry{quorum.KeyLongest, "30000"}) {
		s.Fatal("not committed")
	}
	p.dies()
}

// expect checks that the next leader, which reaches the nodes given, has x.
func (s *stage) expect(x string, nodes ...int) {
	s.Helper()
	for _, p := range s.players {
		p.dies()
	}
	next := s.enter("next")
	for _, n := range all {
		if !slices.Contains(nodes, n) {
			next.cut(n)
		}
	}
	next.elect()
	if !next.leads() {
		s.Fatalf("no leader: %+v", next.Nodes())
	}
	if got := next.last.State()["x"]; got != x {
		s.Errorf("x=%q is the state of the next leader, %q was committed", got, x)
	}
}

func TestAPromiseForgottenBeforeItsConfirmationDoesNotCount(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		first, second := s.enter("first"), s.enter("second")
		first.hold("promise", all...)
		first.elect()
		second.hold("promise", b, c)
		second.elect() // a promises
		s.nodes[a].Forget()
		first.let("promise", a, b, c)
		first.hold("write", b)
		if !*first.write(quorum.Entry{"x", "new"}) { // on a and c
			s.Fatal("not committed")
		}
		second.let("promise", b)
		if second.leads() {
			s.Error("the second replica leads with a promise that was forgotten")
		}
		second.let("promise", c)
		s.expect("new", all...)
	})
}

func TestALeaderThatWasReplacedCannotFillAnEmptiedNode(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		first, second := s.enter("first"), s.enter("second")
		first.hold("promise", c)
		first.elect() // with a and b
		second.cut(a)
		second.elect()
		if !*second.write(quorum.Entry{"x", "new"}) { // on b and c
			s.Fatal("not committed")
		}
		s.nodes[c].Forget()
		first.let("promise", c) // which c does not refuse any more
		if *first.write(quorum.Entry{"x", "other"}) {
			s.Error("two leaders commit")
		}
		s.expect("new", a, b)
	})
}

func TestAWriteThatComesAfterAnotherPromiseIsRefused(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		first, second := s.enter("first"), s.enter("second")
		first.elect()
		first.hold("write", all...)
		written := first.write(quorum.Entry{"x", "new"})
		second.hold("write", all...)
		second.elect()
		first.let("write", all...)
		if *written {
			s.Error("a batch was committed that the next leader does not have")
		}
		second.let("write", all...)
		if !second.leads() {
			s.Error("not elected")
		}
	})
}

func TestALateWriteOfADeadConnectionIsRefused(t *testing.T) {
	play(t, func(s *stage) {
		p := s.enter("leader")
		p.elect()
		p.hold("write", a)
		p.write(quorum.Entry{"x", "late"})
		time.Sleep(3 * time.Second) // the connection is given up
		late := p.roads[a].leave("write")
		p.elect()
		p.write(quorum.Entry{"x", "new"})
		close(late.arrive)
		synctest.Wait()
		if x := s.nodes[a].State()["x"]; x != "new" {
			s.Errorf("x=%q on the node that got the late write", x)
		}
	})
}

func TestAnInterruptedReloadLeavesNothing(t *testing.T) {
	for _, step := range []string{"put", "end"} {
		for name, interrupt := range map[string]func(*stage, *player){
			"connection lost":    func(_ *stage, p *player) { p.cut(c); p.mend(c) },
			"emptied":            func(s *stage, p *player) { s.nodes[c].Forget(); p.let(step, c); s.reconnect() },
			"restarted":          func(s *stage, p *player) { s.nodes[c].Restart(s.nodes[c].Snapshot()); p.let(step, c); s.reconnect() },
			"leader dies":        func(s *stage, p *player) { p.dies() },
			"replaced meanwhile": func(s *stage, p *player) { s.enter("other").elect(); p.let(step, c) },
		} {
			t.Run(step+" "+name, func(t *testing.T) {
				play(t, func(s *stage) {
					s.before()
					s.nodes[c].Forget()
					p := s.enter("leader")
					p.hold(step, c)
					p.electAfter(c)
					var large []quorum.Entry
					for i := range 2 * quorum.MergeMax {
						large = append(large, quorum.Entry{fmt.Sprint(i), "value"})
					}
					if !*p.write(large...) {
						s.Fatal("not committed")
					}
					interrupt(s, p)
					if name != "replaced meanwhile" && record(s.T, s.nodes[c]).Remembers {
						s.Error("the node remembers after half a reload")
					}
					next := s.enter("next")
					next.electAfter(c)
					next.write(quorum.Entry{"x", "new"})
					if !maps.Equal(s.nodes[c].State(), s.nodes[a].State()) || len(s.nodes[c].State()) < len(large) {
						s.Errorf("%d entries, want %d", len(s.nodes[c].State()), len(s.nodes[a].State()))
					}
				})
			})
		}
	}
}

func TestTwoReplicasAtAFirstStart(t *testing.T) {
	play(t, func(s *stage) {
		first, second := s.join("first", quorum.OpenByHand), s.enter("second")
		first.elect() // and waits for a second
		second.elect()
		if !*second.write(quorum.Entry{"x", "new"}) {
			s.Fatal("not committed")
		}
		time.Sleep(2 * time.Second)
		if first.leads() {
			s.Error("both lead")
		}
		s.expect("new", all...)
	})
}

func TestAColdStartNeedsAllNodes(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		p := s.enter("leader")
		p.hold("write", c)
		p.elect()
		if !*p.write(quorum.Entry{"x", "new"}) { // on a and b
			s.Fatal("not committed")
		}
		p.dies()
		s.nodes[a].Forget()
		fresh := s.enter("fresh")
		fresh.cut(b)
		fresh.elect()
		if fresh.leads() {
			s.Error("it leads without the node that remembers")
		}
		s.expect("new", all...)
	})
}

// Two replicas that had asked for promises in vain broke each other's connections like this for ever.
func TestANodeThatWasAwayIsNotAskedForAnElectionThatIsOver(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		p := s.enter("loser")
		p.cut(b, c)
		s.reconnect()
		p.elect()
		s.enter("winner").elect()
		p.roads[b].close(false)
		s.reconnect()
		if n := p.Nodes()[b]; n.State == "down" {
			s.Errorf("the connection broke again: %+v", n)
		}
	})
}

// Its state and that of the others have the same last batch, but theirs have a hole.
func TestANodeThatWasGivenUpIsReloadedWhenItReturns(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		s.nodes[b].DeleteKey("x")
		s.nodes[c].DeleteKey("x")
		p := s.enter("leader")
		p.cut(a)
		done := make(chan error)
		go func() { done <- p.Recover(s.Context(), []string{"a"}) }()
		synctest.Wait()
		p.elect()
		if err := <-done; err != nil || !p.leads() {
			s.Fatalf("not recovered: %v", err)
		}
		p.mend(a)
		p.elect()
		p.write()
		if !maps.Equal(s.nodes[a].State(), s.nodes[b].State()) {
			s.Errorf("a has %v, b has %v", s.nodes[a].State(), s.nodes[b].State())
		}
	})
}

// The old leader has committed something on the nodes that are emptied, which only it remembers now.
func TestALivingLeaderStopsAColdStart(t *testing.T) {
	for name, lost := range map[string][]int{"a quorum is emptied": {a, b}, "all are emptied": all} {
		t.Run(name, func(t *testing.T) {
			play(t, func(s *stage) {
				s.before()
				old := s.join("old", quorum.Open)
				time.Sleep(5 * time.Second)
				old.hold("write", c)
				if !*old.write(quorum.Entry{"x", "new"}) {
					s.Fatal("not committed")
				}
				for _, n := range lost {
					s.nodes[n].Forget()
				}
				fresh := s.join("fresh", quorum.OpenByHand)
				fresh.elect()
				time.Sleep(5 * time.Second)
				if fresh.leads() || !old.leads() {
					s.Errorf("fresh leads: %v, old leads: %v", fresh.leads(), old.leads())
				}
				if rests := old.last.RestsUntil() - old.last.Clock(); rests < 20*time.Second {
					s.Errorf("it may grant in %v", rests)
				}
				s.expect("new", all...)
			})
		})
	}
}

func TestADeletedKeyIsNoticed(t *testing.T) {
	// a alone has the newest batch, so everything depends on it
	prepare := func(s *stage) *player {
		s.before()
		p := s.enter("leader")
		p.elect()
		p.cut(b)
		if !*p.write(quorum.Entry{"x", "new"}) {
			s.Fatal("not committed")
		}
		p.dies()
		next := s.enter("next")
		next.cut(c)
		return next
	}
	t.Run("before a promise", func(t *testing.T) {
		play(t, func(s *stage) {
			next := prepare(s)
			s.nodes[a].DeleteKey("x")
			next.elect()
			if next.leads() {
				s.Error("it leads")
			}
		})
	})
	for _, op := range []string{"check", "read"} {
		t.Run("before a "+op, func(t *testing.T) {
			play(t, func(s *stage) {
				next := prepare(s)
				next.hold(op, a)
				next.elect()
				s.nodes[a].DeleteKey("x")
				next.let(op, a)
				if next.leads() {
					s.Error("it leads")
				}
				next.mend(c) // which has the newest batch, too
				next.elect()
				if !next.leads() || next.last.State()["x"] != "new" {
					s.Error("a batch was lost")
				}
			})
		})
	}
	t.Run("before a write", func(t *testing.T) {
		play(t, func(s *stage) {
			next := prepare(s)
			next.elect()
			s.nodes[a].DeleteKey("x")
			if *next.write(quorum.Entry{"y", "new"}) {
				s.Error("a batch is committed on a node that has forgotten")
			}
		})
	})
}

// The schedule of figure 8 in the paper on Raft.
func TestAnOldBatchDoesNotCommitByItself(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		first, second := s.enter("first"), s.enter("second")
		first.elect()
		first.hold("write", b, c)
		large := []quorum.Entry{{"x", "new"}} // fills a write
		for i := range quorum.MergeMax - 1 {
			large = append(large, quorum.Entry{fmt.Sprint(i), "value"})
		}
		written := first.write(large...) // on a
		second.cut(a)
		second.hold("write", c)
		second.elect() // its first batch is on b alone
		second.dies()
		first.cut(b, c)
		first.mend(c)
		first.hold("write", c)
		first.elect()                                     // with a, which has its first batch
		first.roads[c].held["write"].arrive <- struct{}{} // the large one
		synctest.Wait()
		if s.nodes[c].State()["x"] != "new" || !first.leads() {
			s.Fatal("it is not on a quorum")
		}
		if *written {
			s.Error("it is committed, though b has a newer one")
		}
		s.expect("old", b, c)
	})
}

func TestAKeyThatIsDeletedAndMadeAgainInOneWrite(t *testing.T) {
	play(t, func(s *stage) {
		p := s.enter("leader")
		p.elect()
		p.write(quorum.Entry{"gone", "1"}, quorum.Entry{"back", "1"})
		p.hold("write", c)
		p.write()
		p.write(quorum.Entry{"gone", "2"}, quorum.Entry{"back", ""})
		p.write(quorum.Entry{"gone", ""}, quorum.Entry{"back", "2"})
		p.let("write", c)
		if state := s.nodes[c].State(); state["gone"] != "" || state["back"] != "2" {
			s.Errorf("%v", state)
		}
	})
}

// Nodes that have lost everything may promise a term twice. Batches of the two leaders then have the same terms and numbers.
func TestAFormerLeaderDoesNotTakeAnothersBatchesForItsOwn(t *testing.T) {
	play(t, func(s *stage) {
		old := s.enter("old")
		old.elect()
		time.Sleep(100 * time.Millisecond)
		old.write(quorum.Entry{"x", "old"})
		old.write(quorum.Entry{"y", "old"})
		old.cut(all...)
		for _, n := range all {
			s.nodes[n].Forget()
		}
		s.term--
		fresh := s.enter("fresh")
		fresh.elect()
		if !*fresh.write(quorum.Entry{"x", "new"}) {
			s.Fatal("not committed")
		}
		fresh.dies()
		time.Sleep(5 * time.Second)
		old.mend(all...)
		old.elect() // This reign only stores the pause for the batches that were lost.
		old.elect()
		if !old.leads() || old.last.State()["x"] != "new" {
			s.Errorf("old leads: %v, with the state %v", old.leads(), old.last.State())
		}
		s.expect("new", all...)
	})
}

// After a term was promised twice, the former leader's batches look newer than those of its successor, so a cold start takes the wrong state.
func TestAColdStartPausesForTheLeasesOfTheStateThatItReplaces(t *testing.T) {
	for _, test := range []struct {
		name        string
		oldSnapshot bool // one node comes back with the former leader's state
		oldDies     bool
	}{
		{name: "the former leader has the old state"},
		{name: "it and one node have it", oldSnapshot: true},
		{name: "only one node has it", oldSnapshot: true, oldDies: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			play(t, func(s *stage) {
				old := s.enter("old")
				old.elect()
				time.Sleep(100 * time.Millisecond) // on virtual time, both leaders would otherwise write at the same nanosecond of their reigns
				for range 10 {
					old.write(quorum.Entry{quorum.KeyLongest, "30000"})
				}
				time.Sleep(time.Second) // it polls the nodes, and sees its own batches there
				old.cut(all...)
				snapshot := s.nodes[0].Snapshot()
				for _, n := range all {
					s.nodes[n].Forget()
				}
				s.term--
				fresh := s.enter("fresh")
				fresh.elect()
				if !*fresh.write(quorum.Entry{quorum.KeyLongest, "3600000"}) {
					s.Fatal("not committed")
				}
				fresh.dies()
				for _, n := range all {
					s.nodes[n].Restart(s.nodes[n].Snapshot())
				}
				if test.oldSnapshot {
					s.nodes[0].Restart(snapshot)
				}
				time.Sleep(5 * time.Second)
				next := old
				if test.oldDies {
					old.dies()
					next = s.enter("next")
				}
				next.mend(all...)
				next.elect()
				if !next.leads() {
					s.Fatal("nobody leads")
				}
				if left := next.last.RestsUntil() - next.last.Clock(); left < 59*time.Minute {
					s.Errorf("the pause is %v, want 1h", left)
				}
			})
		})
	}
}

func TestALeaderDoesNotPauseForALeaseInASnapshotThatItSawEnd(t *testing.T) {
	play(t, func(s *stage) {
		leader := s.enter("leader")
		leader.elect()
		leader.write(quorum.Entry{quorum.KeyLongest, "3600000"})
		snapshot := s.nodes[0].Snapshot()
		leader.write(quorum.Entry{quorum.KeyLongest, "30000"})
		time.Sleep(time.Second)
		for _, n := range all {
			s.nodes[n].Restart(snapshot)
		}
		time.Sleep(time.Second)
		leader.elect()
		if !leader.leads() {
			s.Fatal("nobody leads")
		}
		if left := leader.last.RestsUntil() - leader.last.Clock(); left < 29*time.Second || left > 30*time.Second {
			s.Errorf("the pause is %v, want 30s", left)
		}
	})
}

func TestALaterTermBeatsALongerHistory(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		first, second := s.enter("first"), s.enter("second")
		first.elect()
		first.cut(b, c)
		for range 10 {
			first.write(quorum.Entry{"x", "uncommitted"}) // on a
		}
		first.dies()
		second.cut(a)
		second.elect()
		if !*second.write(quorum.Entry{"x", "new"}) {
			s.Fatal("not committed")
		}
		s.expect("new", a, b)
	})
}

func TestAReloadAcknowledgesOnlyWhatItCopied(t *testing.T) {
	play(t, func(s *stage) {
		s.before()
		s.nodes[c].Forget()
		p := s.enter("first")
		p.hold("end", c)
		p.electAfter(c)
		p.hold("write", b, c)
		committed := p.write(quorum.Entry{"x", "new"}) // on a
		p.let("end", c)
		if *committed {
			s.Error("a batch is committed that only one node has")
		}
	})
}
