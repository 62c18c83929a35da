package chaos

import (
	"flag"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// A rolling restart with --from-redis or --from-data moves a cluster under running and queued jobs. This table has
// every combination of the kind of move and of what happens to the servers. moves_stores_test.go sets up the old and
// the new store, and moves_jobs_test.go has the jobs and the checks. make bench measures the pauses. The whole table
// needs an idle machine, because a job rightly stops if a move takes over 8 s.
//
//	go test ./deploy/tests/chaos -run RollingMove/a_new_prefix -all-moves

var allMoves = flag.Bool("all-moves", false, "run the whole table of moves, and not only a few cases")

// fewMoves names the cases that run without -all-moves.
var fewMoves = []string{"three new nodes/two servers", "the embedded store/one server"}

// rollout is a way in which the servers get the new flags.
type rollout struct {
	name string
	// shared says that it needs several servers on the old store, which the embedded store cannot have.
	shared bool
	run    func(*testing.T, moveKind)
}

var rollouts = []rollout{
	{"one server", false, moveOneServer},
	{"two servers", true, func(t *testing.T, kind moveKind) { moveTwoServers(t, kind, current) }},
	{"a leader of the last release", true, moveBesideLastRelease},
	{"a frozen leader", true, moveBesideFrozenLeader},
	{"three servers at once", true, moveThreeServersAtOnce},
	{"a mover that is killed", false, killMoverAtEachStep},
}

func TestARollingMoveLosesNoLeasePlaceOrJob(t *testing.T) {
	testenv.Need(t, "redis-server", "sh")
	for _, kind := range moveKinds {
		for _, r := range rollouts {
			name := kind.name + "/" + r.name
			if (r.shared && kind.embedded) || (!*allMoves && !slices.Contains(fewMoves, name)) {
				continue
			}
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				r.run(t, kind)
			})
		}
	}
}

// moveCase is a cluster with jobs that is about to move.
type moveCase struct {
	*stores
	t *testing.T
	// servers begins with the leader.
	servers []*launch.Server
	jobs    *moveJobs
}

// newMoveCase starts a server on the old store for each program, and then the jobs.
func newMoveCase(t *testing.T, kind moveKind, programs ...string) *moveCase {
	return newMoveCaseOn(&stores{t: t}, kind, programs)
}

func newMoveCaseOn(stores *stores, kind moveKind, programs []string) *moveCase {
	t := stores.t
	c := &moveCase{t: t, stores: stores}
	kind.setUp(c.stores)
	for _, program := range programs {
		s := launch.NewServer(t)
		s.Start(program, slices.Concat([]string{"serve"}, c.oldFlags)...)
		s.AwaitReady()
		c.servers = append(c.servers, s)
	}
	c.jobs = startMoveJobs(t, c.servers)
	if c.dying != nil {
		c.dying.Kill()
	}
	return c
}

// restart restarts a server with the flags of the move, and does not wait for it.
func (c *moveCase) restart(s *launch.Server) {
	s.Start(current, slices.Concat([]string{"serve"}, c.newFlags, c.fromFlags)...)
}

// restartAndExpect restarts a server, and waits until it is ready and has logged a text.
func (c *moveCase) restartAndExpect(s *launch.Server, text string) {
	began := time.Now()
	c.restart(s)
	s.AwaitReady()
	c.t.Logf("%s was ready %v after its restart began", s.Addr, time.Since(began).Round(time.Millisecond))
	testenv.AwaitText(c.t, text, s.Log)
}

// loggedMove is a part of what a server logs if it has moved the data.
const loggedMove = "moved the data"

// loggedFlagNote returns a part of what a server logs if another server has moved the data.
func (kind moveKind) loggedFlagNote() string {
	if kind.noNodeLeaves {
		return "most old nodes are part of the new store"
	}
	return "the old store was moved to the new one"
}

// awaitLockedOut waits until a server with the old flags has exited or is unready, and says why.
func (c *moveCase) awaitLockedOut(s *launch.Server) {
	s.AwaitLog(`(permitd: .*the cluster has moved|belongs to another cluster)`)
	testenv.AwaitEqual(c.t, s.URL+" is ready", false, func() bool { return s.Probe("/readyz") == nil })
}

// finish checks the jobs. It then removes the flag as the manual says, and checks that the data is still there.
func (c *moveCase) finish() {
	c.jobs.finish()
	for _, s := range c.servers {
		s.Start(current, slices.Concat([]string{"serve"}, c.newFlags)...)
		s.AwaitReady()
	}
	c.jobs.expectIdleLeaseHeld()
}

func moveOneServer(t *testing.T, kind moveKind) {
	c := newMoveCase(t, kind, current)
	c.restartAndExpect(c.servers[0], loggedMove)
	c.finish()
}

// moveTwoServers restarts the follower first, so that the move has to lock out a leader that grants.
func moveTwoServers(t *testing.T, kind moveKind, leaderProgram string) {
	c := newMoveCase(t, kind, leaderProgram, current)
	leader, follower := c.servers[0], c.servers[1]
	c.restartAndExpect(follower, loggedMove)
	c.awaitLockedOut(leader)
	c.jobs.awaitAllAt(follower)
	c.restartAndExpect(leader, kind.loggedFlagNote())
	c.finish()
}

func moveBesideLastRelease(t *testing.T, kind moveKind) {
	moveTwoServers(t, kind, released.Last.NeedProgram(t))
}

// moveBesideFrozenLeader lets the old leader wake up after the move, with the old state in its memory.
func moveBesideFrozenLeader(t *testing.T, kind moveKind) {
	c := newMoveCase(t, kind, current, current)
	leader, follower := c.servers[0], c.servers[1]
	testenv.NoError(t, leader.Signal(syscall.SIGSTOP))
	c.restartAndExpect(follower, loggedMove)
	c.jobs.awaitAllAt(follower)
	c.jobs.expectOneGrantOfAFreePermit(follower, leader, func() { testenv.NoError(t, leader.Signal(syscall.SIGCONT)) })
	c.awaitLockedOut(leader)
	c.restartAndExpect(leader, kind.loggedFlagNote())
	c.finish()
}

// moveThreeServersAtOnce has three movers interfere with each other. None may give up.
func moveThreeServersAtOnce(t *testing.T, kind moveKind) {
	c := newMoveCase(t, kind, current, current, current)
	for _, s := range c.servers {
		s.Kill()
	}
	for _, s := range c.servers {
		c.restart(s)
	}
	for _, s := range c.servers {
		s.AwaitReady()
	}
	c.finish()
}

// killMoverAtEachStep kills the moving server after its first change to a Redis node, in the next case after its
// second, and so on until the move was complete. On Redis, the leader keeps running meanwhile.
func killMoverAtEachStep(t *testing.T, kind moveKind) {
	programs := []string{current, current}
	if kind.embedded {
		programs = programs[:1]
	}
	for step, complete := 1, false; !complete && !t.Failed(); step++ {
		t.Run(fmt.Sprint("step ", step), func(t *testing.T) {
			c := newMoveCaseOn(&stores{t: t, relayed: true}, kind, programs)
			mover := c.servers[len(c.servers)-1]
			reached, resume := c.holdAfter(step)
			c.restart(mover)
			progress := testenv.Receive(t, "the mover reaches the step", reached)
			mover.Kill()
			resume()
			t.Log("killed at ", progress)
			complete = c.newNodesServe()

			c.restart(mover)
			mover.AwaitReady()
			if !c.newNodesServe() {
				t.Errorf("got the nodes %s, want all new ones in service", c.progress())
			}
			for _, s := range c.servers[:len(c.servers)-1] {
				c.restartAndExpect(s, kind.loggedFlagNote())
			}
			c.finish()
		})
	}
}
