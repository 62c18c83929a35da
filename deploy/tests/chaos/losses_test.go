package chaos

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// A fault in the recovery from a loss of data needs one particular order of events, which random faults rarely hit. So
// this table has every combination of the number of nodes, the kind of loss, and the server that reaches the nodes
// first. This file causes the losses, and losses_callers_test.go has the callers and the checks.
//
//	go test ./deploy/tests/chaos -run Loss/nodes=3/FLUSHALL -all-losses -parallel 8 [-program /path/to/permitd]
//
// Each step waits for what the nodes show, and never for a time. On a slow machine a case can miss a fault, because
// its holders' leases end before the recovery does, and a longer -ttl makes up for that. But a slow case cannot drift
// into an exception of the guarantees.

var (
	allLosses = flag.Bool("all-losses", false, "run the whole table of losses, and not only a few cases")
	slack     = flag.Duration("slack", 2*testenv.Patience, "how much longer than its pause a recovery may take")
	// The default outlasts two elections on one node, of 6 s each. A shorter lease would hide a missing pause.
	holderTTL = flag.Duration("ttl", 20*time.Second, "the TTL of the leases that are lost")
)

// floor is how long semaphores with a limit pause at least, if no server saw the cluster work before the loss.
const floor = 30 * time.Second

// fewLosses names the cases that run without -all-losses.
var fewLosses = []string{
	"nodes=1/a lagging replica/a restarted leader after a report",
	"nodes=1/an empty restart/a new server",
	"nodes=1/an older snapshot/a new server",
	"nodes=3/an older snapshot/a follower of a frozen leader",
	"nodes=3/a second loss during the pause/a follower of a dead leader",
}

// loss is a way in which all nodes lose data.
type loss struct {
	name string
	// snapshot saves the older data that survives. It is nil if the loss leaves the nodes empty.
	snapshot func(*lossCase)
	lose     func(*lossCase)
	// duringPause makes the loss happen in the pause after an earlier one.
	duringPause bool
	// duringElection repeats the loss as soon as a node has voted, while the candidate waits for reports.
	duringElection bool
}

var losses = []loss{
	{name: "an empty restart", lose: (*lossCase).restartNodes},
	{name: "FLUSHALL", lose: (*lossCase).flushNodes},
	{name: "an older snapshot", snapshot: (*lossCase).saveNodes, lose: (*lossCase).restartNodes},
	{name: "a lagging replica", snapshot: (*lossCase).copyToStandbys, lose: (*lossCase).promoteStandbys},
	{name: "a second loss during the pause", lose: (*lossCase).restartNodes, duringPause: true},
	{name: "a loss during an election", lose: (*lossCase).flushNodes, duringElection: true},
}

// arrival says which server reaches the nodes first after a loss.
type arrival struct {
	name string
	// run causes the loss, and returns when a leader is elected and all servers run.
	run func(c *lossCase, leader, follower *server)
	// exception quotes the exception in web/docs/guarantees.md that allows a second grant, if one applies.
	exception string
	// mayNotWarn says that the next leader never saw the lost data, so that it cannot warn of outdated definitions.
	mayNotWarn bool
}

var arrivals = []arrival{
	{name: "the old leader", run: (*lossCase).oldLeaderFirst},
	{name: "a follower of a frozen leader", run: (*lossCase).followerOfFrozenLeaderFirst},
	{name: "a follower of a dead leader", run: (*lossCase).followerOfDeadLeaderFirst},
	{name: "a restarted leader after a report", run: (*lossCase).restartedLeaderAfterReport, mayNotWarn: true},
	{
		name: "a new server", run: (*lossCase).newServerFirst, mayNotWarn: true,
		exception: "Every server that knew of a lost lease",
	},
	{name: "all together", run: (*lossCase).allTogether},
}

func TestNoLossOfDataGrantsAPermitTwice(t *testing.T) {
	testenv.Extended(t)
	var names []string
	for _, nodeCount := range []int{1, 3} {
		for _, loss := range losses {
			for _, arrival := range arrivals {
				name := fmt.Sprintf("nodes=%d/%s/%s", nodeCount, loss.name, arrival.name)
				names = append(names, name)
				if *allLosses || slices.Contains(fewLosses, name) {
					t.Run(name, func(t *testing.T) {
						t.Parallel()
						runLossCase(t, nodeCount, loss, arrival)
					})
				}
			}
		}
	}
	for _, name := range fewLosses {
		if !slices.Contains(names, name) {
			t.Errorf("the table has no case %q: update fewLosses", name)
		}
	}
}

// lossCase is one case of the table while it runs.
type lossCase struct {
	*callers
	loss     loss
	standbys []*redistest.Server
	// lostAt is the time of the last loss.
	lostAt time.Duration
	// staleLeaders has the leader that each node named right after the loss.
	staleLeaders []string
	// reconnects has a function for each server that is cut off from the nodes.
	reconnects map[*server]func()
}

// serversMax counts the servers that a case begins with, and the new server.
const serversMax = servers + 1

func runLossCase(t *testing.T, nodeCount int, loss loss, arrival arrival) {
	c := &lossCase{callers: newCallers(newWorld(t)), loss: loss, reconnects: map[*server]func(){}}
	defer c.stop()
	if loss.snapshot != nil && *holderTTL <= floor { // Older data shows the loss, and the floor outlasts the leases.
		arrival.exception = ""
	}
	c.excepted.Store(arrival.exception != "")
	c.setUp(nodeCount)

	if loss.duringPause {
		// This always causes a pause. The restarted leader then knows of the lost leases only what the nodes store.
		c.loseAndRecover((*lossCase).followerOfDeadLeaderFirst)
	}
	c.loseAndRecover(arrival.run)
	if arrival.exception != "" {
		c.awaitEndOfException(arrival.exception)
	}

	pauseMax := *holderTTL
	if arrival.mayNotWarn { // A leader that never saw the lost data may have no witness either.
		pauseMax = max(pauseMax, floor)
	}
	c.expectGrantsBy(c.lostAt+pauseMax+*slack, pauseMax)
	c.stop()
	limit := c.currentLimit()
	if limit != loweredLimit && !arrival.mayNotWarn {
		c.expectWarning(limit)
	}
	c.expectNoSecondHolder(limit)
	c.expectQuotaNotRefilled()
}

// setUp starts the cluster, and leaves it with two holders that are cut off, and with contenders for their permits.
func (c *lossCase) setUp(nodeCount int) {
	c.startNodes(nodeCount, serversMax)
	c.addServer().start()
	keyed := c.writeOlderData()
	if c.loss.snapshot != nil {
		c.loss.snapshot(c)
	}
	c.writeNewerData(keyed)

	// The followers start after the first holder's grant. So once they serve, they have certainly seen its TTL.
	held, secret := c.grantOverREST()
	for range servers - 1 {
		c.addServer().start()
	}
	c.awaitServing(c.servers...)
	c.holdOverChannel()
	c.holdOverREST(held, secret)

	// A holder that reaches no server is not told of the loss, and works for as long as its lease is valid.
	c.blockIf("cut", (*link).cut, func(l *link) bool { return strings.HasPrefix(l.name, fromClients) })
	for _, r := range c.servers {
		c.startContender(r)
	}
}

// loseAndRecover runs an arrival, and then lets all servers reach the nodes again.
func (c *lossCase) loseAndRecover(run func(c *lossCase, leader, follower *server)) {
	var leader int
	testenv.Await(c.t, "the first node names a leader", func() (string, bool) {
		named := storedField(c.nodes[0], "leader")
		leader = slices.IndexFunc(c.servers, func(r *server) bool { return strings.Contains(named, r.advertise) })
		return named, leader >= 0
	})
	run(c, c.servers[leader], c.servers[(leader+1)%servers])
	for _, reconnect := range c.reconnects {
		reconnect()
	}
	c.awaitServing(c.servers...)
	c.logEvent("all servers are back")
}

// awaitEndOfException waits until the limit must hold again, after a new server has recovered alone. If the nodes were
// empty, the other servers notice the loss, and grants must pause. Older data usually hides the loss from them.
func (c *lossCase) awaitEndOfException(exception string) {
	if c.loss.snapshot == nil {
		// The batch that begins the pause also stores the TTL, which a slow test still finds after the pause.
		want := fmt.Sprint(holderTTL.Milliseconds())
		for _, node := range c.nodes {
			c.await("grants pause for the leases that the other servers saw", func() bool {
				return storedField(node, "longest") == want
			})
		}
	} else {
		c.holders.Wait()
	}
	c.excepted.Store(false)
	c.logEvent("the exception %q has ended", exception)
}

func (c *lossCase) oldLeaderFirst(leader, _ *server) {
	c.loseData(leader)
	c.awaitElection(leader)
}

func (c *lossCase) followerOfFrozenLeaderFirst(leader, follower *server) {
	leader.signal(syscall.SIGSTOP)
	c.loseData(follower)
	c.awaitElection(follower)
	leader.signal(syscall.SIGCONT)
}

func (c *lossCase) followerOfDeadLeaderFirst(leader, follower *server) {
	leader.Kill()
	c.loseData(follower)
	c.awaitElection(follower)
	leader.start()
}

// restartedLeaderAfterReport elects a server that knows of the lost leases only from a follower's report.
func (c *lossCase) restartedLeaderAfterReport(leader, follower *server) {
	leader.Kill()
	c.loseData(follower)
	for i, node := range c.nodes {
		// On a slow machine the follower may be elected before this looks, which removes its report.
		c.await("each node has a report or a new leader", func() bool {
			return storedField(node, ".report") != "" || c.hasNewLeader(i)
		})
	}
	c.cutOff(follower)
	c.reconnects[leader]()
	leader.start()
	c.awaitElection(leader)
}

func (c *lossCase) newServerFirst(_, _ *server) {
	c.loseDataOnce()
	newServer := c.addServer()
	newServer.start()
	c.startContender(newServer)
	c.maybeLoseDataAgain()
	c.awaitElection(newServer)
}

func (c *lossCase) allTogether(_, _ *server) {
	c.loseData(c.servers...)
	c.awaitElection(c.servers...)
}

// loseData causes the loss of the case, after which only the servers in first reach the nodes.
func (c *lossCase) loseData(first ...*server) {
	c.loseDataOnce(first...)
	c.maybeLoseDataAgain()
}

func (c *lossCase) loseDataOnce(first ...*server) {
	for _, r := range c.servers {
		if !slices.Contains(first, r) {
			c.cutOff(r)
		}
	}
	c.hitAllNodes()
}

func (c *lossCase) maybeLoseDataAgain() {
	if !c.loss.duringElection {
		return
	}
	c.await("the first node has voted", func() bool {
		return storedField(c.nodes[0], ".promised") != ""
	})
	c.hitAllNodes()
}

// hitAllNodes makes all nodes lose their data. It holds the servers' traffic back meanwhile, so that no leader can
// fill the first node again before the last has lost its data.
func (c *lossCase) hitAllNodes() {
	_, resume := c.blockIf("silent", (*link).silence, func(l *link) bool { return strings.Contains(l.name, "-node") })
	defer resume()
	c.loss.lose(c)
	c.staleLeaders = nil
	for _, node := range c.nodes {
		c.staleLeaders = append(c.staleLeaders, storedField(node, "leader"))
	}
	c.lostAt = c.now()
	c.logEvent("the nodes have lost data")
}

// cutOff keeps a server from reaching the nodes.
func (c *lossCase) cutOff(r *server) {
	leadsToNode := func(l *link) bool { return strings.HasPrefix(l.name, r.name+"-node") }
	_, c.reconnects[r] = c.blockIf("cut", (*link).cut, leadsToNode)
}

// awaitElection waits until a leader has filled all nodes again, and answers through these servers.
func (c *lossCase) awaitElection(servers ...*server) {
	for i := range c.nodes {
		c.await("each node has a new leader", func() bool { return c.hasNewLeader(i) })
	}
	c.awaitServing(servers...)
	c.logEvent("%s serves, and grants pause for %v", servers[0].name, c.remainingPause(servers[0]))
}

func (c *lossCase) hasNewLeader(node int) bool {
	return storedField(c.nodes[node], "leader") != c.staleLeaders[node]
}

// await waits until done returns true. It looks less often than testenv.Await, since each look connects to a node.
func (c *lossCase) await(what string, done func() bool) {
	c.t.Helper()
	testenv.AwaitEqual(c.t, what, true, func() bool {
		if done() {
			return true
		}
		time.Sleep(stepInterval)
		return false
	})
}

// storedField returns a field of permitd's hash on a node, or "".
func storedField(node *redistest.Server, field string) string {
	values := node.Do("HMGET", "permitd:state", field).([]any)
	value, _ := values[0].(string) // A missing field is nil.
	return value
}

func (c *lossCase) saveNodes() {
	for _, node := range c.nodes {
		node.Do("SAVE")
	}
}

// restartNodes kills each node, which comes back with the snapshot of saveNodes or else empty.
func (c *lossCase) restartNodes() {
	for _, node := range c.nodes {
		node.Restart()
	}
}

func (c *lossCase) flushNodes() {
	for _, node := range c.nodes {
		node.Do("FLUSHALL")
	}
}

// copyToStandbys gives each node a Redis replica, which gets the present data and misses all later writes.
func (c *lossCase) copyToStandbys() {
	for _, node := range c.nodes {
		c.standbys = append(c.standbys, c.startRedis(serversMax, "--replicaof", "127.0.0.1", node.Port()))
	}
	for _, standby := range c.standbys {
		standby.Await("master_link_status:up", "INFO")
		standby.Do("REPLICAOF", "NO", "ONE")
	}
}

// promoteStandbys kills each node, and moves its address to its standby.
func (c *lossCase) promoteStandbys() {
	for i, node := range c.nodes {
		node.Kill()
		for _, l := range c.links {
			l.Redirect(node.Addr, c.standbys[i].Addr)
		}
	}
	c.nodes = c.standbys
}
