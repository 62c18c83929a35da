package quorum_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

var simSeeds = testenv.SeedFlags("./engine/quorum", 1, testenv.Seeds(50))

// TestSimulation plays random faults and checks what every leader does against a log of all that was committed.
func TestSimulation(t *testing.T) {
	testenv.Long(t)
	eachSeed(t, simulate)
}

func eachSeed(t *testing.T, simulate func(t *testing.T, seed uint64)) {
	simSeeds.Run(t, func(t *testing.T, seed uint64) {
		testenv.VirtualTime(t, func(t *testing.T) { simulate(t, seed) })
	})
}

// ledger is what was committed. Each batch of the simulation appends an entry to a log in the state, of which the last entries are
// kept.
type ledger struct {
	t        *testing.T
	careless bool // a quorum may lose its memory
	began    time.Time
	ballast  []quorum.Entry // makes the state several pages long

	mu      sync.Mutex
	entries map[int]string          // by position
	length  int                     // of the log
	ahead   map[int64]time.Duration // by term, of leaders that committed something: their clock compared with the true time
	allowed time.Time               // no grants before
	latest  time.Time               // when an entry was committed
	commits int
	trace   []string
	cold    int // starts after a quorum had lost its memory
}

const (
	kept    = 20               // entries
	longest = 30 * time.Second // TTL
	calm    = 5 * time.Second  // before the first fault
)

// note adds to what is printed when the simulation fails.
func (l *ledger) note(format string, args ...any) {
	l.trace = append(l.trace, time.Now().Format("04:05.000000 ")+fmt.Sprintf(format, args...))
}

func position(i int) string { return fmt.Sprintf("log/%d", i) }

// reign is a leader as the ledger sees it.
type reign struct {
	*quorum.Reign
	state   map[string]string
	length  int
	allowed time.Time
	commits int
}

// lead appends to the log and checks that all is there that was committed earlier.
func (l *ledger) lead(term *quorum.Reign, name string) {
	r := &reign{Reign: term, state: term.State(), allowed: time.Now().Add(term.RestsUntil() - term.Clock())}
	r.length, _ = strconv.Atoi(r.state["length"])
	if r.length == 0 {
		term.Write(l.ballast, nil)
	} else if len(r.state) < len(l.ballast) {
		l.t.Errorf("term %d has only %d entries, want at least %d", term.Term(), len(r.state), len(l.ballast))
	}
	term.SetSolo(term.Term()%4 == 0) // others then replace a leader that is writing
	for i := r.length; ; i++ {
		id := fmt.Sprintf("%s in %d", name, term.Term())
		batch := []quorum.Entry{{"length", strconv.Itoa(i + 1)}, {position(i), id}, {position(i - kept), ""}, {quorum.KeyLongest, "30000"}}
		committed := make(chan struct{})
		term.Write(batch, func() {
			l.commit(r, i, id)
			close(committed)
		})
		if rand.IntN(3) > 0 { // else write on without waiting
			select {
			case <-time.After(200 * time.Millisecond): // Requests keep coming while nothing commits.
			case <-committed:
			case <-term.Done():
				return
			}
		}
		select {
		case <-time.After(time.Duration(rand.IntN(100)) * time.Millisecond):
		case <-term.Done():
			return
		}
	}
}

// commit checks that no other leader has committed something else in this place, or in one before.
func (l *ledger) commit(r *reign, i int, id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	select {
	case <-r.Done():
		l.t.Errorf("term %d: committed after Done", r.Term())
	default:
	}
	if r.commits++; r.commits == 1 {
		l.takeOver(r)
	}
	l.commits++
	l.note("term %d commits entry %d", r.Term(), i)
	l.enter(r, i, id)
	l.latest = time.Now()
	ahead := r.Clock() - time.Duration(time.Now().UnixNano())
	for term, other := range l.ahead {
		if term < r.Term() && ahead > other && !l.careless { // what was lost may have had a slower clock; RestsUntil makes up for it
			l.t.Errorf("the clock of term %d is %v ahead of that of term %d", r.Term(), ahead-other, term)
		}
	}
	l.ahead[r.Term()] = ahead
}

// takeOver checks what a leader took over, now that it has committed something: until then it may have been replaced already.
func (l *ledger) takeOver(r *reign) {
	l.note("term %d began with %d entries", r.Term(), r.length)
	if r.RestsUntil() > 0 {
		l.cold++
		if !l.careless && r.allowed.After(l.began.Add(longest+calm)) { // else a leader was replaced during the first start
			l.t.Errorf("term %d rests though a quorum remembered", r.Term())
		}
		if r.length < l.length && r.allowed.Before(l.latest.Add(longest-time.Second)) {
			l.t.Errorf("term %d may grant in %v, %v after an entry that it has lost", r.Term(), time.Until(r.allowed), time.Since(l.latest))
		}
		maps.DeleteFunc(l.entries, func(i int, _ string) bool { return i >= r.length-kept })
		l.length = r.length
	}
	if time.Now().Before(l.allowed) && r.allowed.Before(l.allowed.Add(-time.Millisecond)) {
		l.t.Errorf("term %d may grant %v earlier than the last one", r.Term(), l.allowed.Sub(r.allowed))
	}
	l.allowed = r.allowed
	for i := max(0, r.length-kept); i < r.length; i++ {
		l.enter(r, i, r.state[position(i)]) // committed with the first batch of the term
	}
}

func (l *ledger) committed() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.commits
}

// awaitKnown waits until every replica has seen that the cluster has a state, which split votes can delay beyond calm. To a replica
// that never saw one, nodes that all forgot look like those of a new cluster, and guarantees.md promises no pause.
func (l *ledger) awaitKnown() {
	for l.committed() == 0 {
		if time.Since(l.began) > time.Minute {
			l.t.Error("nothing is committed without any fault")
			return
		}
		time.Sleep(time.Second)
	}
	time.Sleep(time.Second) // replicas poll four times as often
}

func (l *ledger) enter(r *reign, i int, id string) {
	if old, ok := l.entries[i]; ok && old != id {
		l.t.Errorf("term %d commits %q as entry %d, where %q was committed before", r.Term(), id, i, old)
	}
	l.entries[i], l.length = id, max(l.length, i+1)
}

// weather is the state of the network between one replica and one node.
type weather struct {
	mu   sync.Mutex
	r    *rand.Rand
	cut  bool
	slow time.Duration // at most, each way
	lose float64
	rtt  time.Duration // in any weather
}

func (w *weather) change(cut bool, slow time.Duration, lose float64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut, w.slow, w.lose = cut, slow, lose
}

func (w *weather) draw() (there, back time.Duration, arrives, answered bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	random := func() time.Duration { return time.Duration(w.r.Int64N(int64(w.slow + 50*time.Microsecond))) }
	return w.rtt/2 + random(), w.rtt/2 + random(), !w.cut && w.r.Float64() >= w.lose, !w.cut && w.r.Float64() >= w.lose
}

// fault delays, loses and delivers late, as the weather is.
func (w *weather) fault(ctx context.Context, op string, deliver func() error) error {
	there, back, arrives, answered := w.draw()
	answer := make(chan error, 1)
	if arrives {
		go func() {
			time.Sleep(there)
			err := deliver()
			time.Sleep(back)
			if answered {
				answer <- err
			}
		}()
	}
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return errors.New(op + ": no answer")
	}
}

// strandLeader has the leader write on to node n alone, which the others do not reach. As soon as a successor has committed, that one
// is cut off. The next election then chooses between the longer history on n and the later term on the other nodes.
func strandLeader(replicas []*replica, sky [][]*weather, n int) {
	reach := func(reaches func(replica, node int) bool) {
		for i := range sky {
			for node, w := range sky[i] {
				w.change(!reaches(i, node), time.Millisecond, 0)
			}
		}
	}
	first := slices.IndexFunc(replicas, (*replica).isLeader)
	if first < 0 {
		return
	}
	reach(func(i, node int) bool { return (i == first) == (node == n) })
	for range 50 {
		time.Sleep(100 * time.Millisecond)
		second := slices.IndexFunc(replicas, func(r *replica) bool { return r != replicas[first] && r.isLeader() })
		if second >= 0 {
			reach(func(i, _ int) bool { return i != second })
			return
		}
	}
}

func (r *replica) isLeader() bool {
	leader, _ := r.Leader()
	return leader.Self
}

func simulate(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	size := []int{3, 3, 5}[r.IntN(3)]
	c := newCluster(t, size)
	l := &ledger{t: t, began: time.Now(), entries: map[int]string{}, ahead: map[int64]time.Duration{}, careless: r.IntN(4) == 0}
	rtt := []time.Duration{0, 0, 0, 40, 150}[seed%5] * time.Millisecond
	if seed%8 == 0 {
		l.ballast = ballast(6000)
	}
	var replicas []*replica
	var sky [][]*weather
	var log logbook
	started := 0
	start := func(i int) {
		started++
		replicas[i] = c.start(fmt.Sprintf("r%d-%d", i, started), func(cfg *quorum.Config) {
			for n, node := range cfg.Nodes {
				node.(*quorumtest.Wire).Set(sky[i][n].fault)
			}
			cfg.Lead = func(term *quorum.Reign) { l.lead(term, cfg.ID) }
			log.attach(cfg)
		})
	}
	for i := range 3 {
		replicas = append(replicas, nil)
		sky = append(sky, nil)
		for range size {
			sky[i] = append(sky[i], &weather{r: rand.New(rand.NewPCG(seed, r.Uint64())), slow: time.Millisecond, rtt: rtt})
		}
		start(i)
	}
	old := make([]quorum.Snapshot, size)
	time.Sleep(calm)
	if l.careless {
		l.awaitKnown()
	}
	for range 150 {
		time.Sleep(time.Duration(r.IntN(800)) * time.Millisecond)
		i, n := r.IntN(len(replicas)), r.IntN(size)
		switch r.IntN(13) {
		case 0, 1: // a link gets bad
			sky[i][n].change(r.IntN(2) == 0, time.Duration(r.IntN(600))*time.Millisecond, r.Float64()/5)
		case 2: // a replica is cut off
			for _, w := range sky[i] {
				w.change(true, 0, 0)
			}
		case 3: // a replica is paused, or slow
			for _, w := range sky[i] {
				w.change(false, time.Duration(r.IntN(3000))*time.Millisecond, 0)
			}
		case 4, 5, 6: // all is good again
			for _, w := range sky[i] {
				w.change(false, time.Millisecond, 0)
			}
		case 7: // a replica is killed, and started anew
			if l.careless {
				continue // it would not know what it has forgotten
			}
			for _, w := range sky[i] {
				w.change(true, 0, 0)
			}
			replicas[i].Close()
			for _, w := range sky[i] {
				w.change(false, time.Millisecond, 0)
			}
			start(i)
		case 8:
			old[n] = c.nodes[n].Snapshot()
		case 9: // all nodes lose their memory, or all but one
			for n := range size - r.IntN(2) {
				if l.careless {
					c.nodes[n].Restart(old[n])
				}
			}
		case 10:
			strandLeader(replicas, sky, n)
		default: // a node loses its memory, or some of it
			if !l.careless && c.remembering(n) < size/2+1 {
				continue
			}
			l.mu.Lock()
			l.note("node %d forgets: %+v", n, record(t, c.nodes[n]))
			l.mu.Unlock()
			switch r.IntN(3) {
			case 0:
				c.nodes[n].Forget()
			case 1:
				c.nodes[n].Restart(old[n])
			case 2:
				c.nodes[n].DeleteKey("length")
			}
		}
	}
	for i := range replicas {
		for _, w := range sky[i] {
			w.change(false, time.Millisecond, 0)
		}
	}
	time.Sleep(15 * time.Second)
	commits := l.committed()
	time.Sleep(5 * time.Second)
	if l.committed() <= commits {
		t.Errorf("nothing is committed after the faults: %v", replicas[0].Nodes())
	}
	for _, r := range replicas {
		r.Close()
	}
	time.Sleep(time.Minute) // late messages
	if got := log.lossWarnings.Load(); got > 0 && !l.careless {
		t.Errorf("got %d warnings of a loss, want none while a quorum remembers", got)
	}
	if t.Failed() {
		t.Log(strings.Join(l.trace, "\n"))
	}
	t.Log(size, "nodes, careless", l.careless, "commits", l.commits, "reigns", len(l.ahead), "cold starts", l.cold)
}
