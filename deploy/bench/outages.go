package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// These are indexes into the servers of a new cluster. They choose the victim of a fault.
const leaderIndex, followerIndex = 0, 1

// outageRows inject a fault while the callers of traffic.go run, and measure the longest time for which a caller is not
// served. A server is frozen with SIGSTOP, so that its connections stay open but silent.
var outageRows = []row{
	{"rolling", "rolling restart of three servers, fsync: the longest pause of a caller", func(b *bench) {
		b.checkOutage(0.15, b.rolling())
	}},
	{"upgrade", "the same, from the release to the checkout and back", (*bench).rollingUpgrade},
	{"killed", "the same, leader killed", func(b *bench) { b.checkOutage(0.5, b.killed()) }},
	{"frozen", "the same, leader frozen", func(b *bench) { b.checkOutage(2.5, b.frozen(leaderIndex)) }},
	{"frozen2", "the same, follower frozen", func(b *bench) { b.checkOutage(2.5, b.frozen(followerIndex)) }},
	{"cutnodes", "the same, leader cut off from the nodes", func(b *bench) {
		b.checkOutage(4, b.cutFromNodes(leaderIndex))
	}},
	{"cutnodes2", "the same, follower cut off from the nodes", func(b *bench) {
		b.checkOutage(4, b.cutFromNodes(followerIndex))
	}},
	{"cutleader", "the same, follower cut off from the leader", func(b *bench) {
		b.checkOutage(4, b.cutFromLeader())
	}},
	{
		"frozenwaiter",
		"a follower freezes under a waiter of over 5 s: its permit idles, with a list of URLs; with one",
		(*bench).frozenWaiter,
	},
	{"restart", "the only server restarts, embedded store: the pause beyond its downtime", func(b *bench) {
		b.restart(0)
	}},
	{"restart4", "the same, started 4 s later", func(b *bench) { b.restart(4 * time.Second) }},
	{"leases", "leader of 100,000 leases stopped; killed, fsync: the pause", (*bench).largeFailovers},
	{"calm", "nothing fails: 150 ms to the nodes, saturated CPU, 500 connections", func(b *bench) {
		b.calm(500, 4*runtime.NumCPU())
	}},
	{"calm10k", "nothing fails: 150 ms to the nodes, 10,000 connections", func(b *bench) { b.calm(10_000, 0) }},
}

// checkOutage is checkTime for the longest pause of a caller, and checkNoFailures.
func (b *bench) checkOutage(targetSeconds float64, e outageResult) {
	b.checkTime(targetSeconds, e.pause.Seconds(), "s")
	b.note += e.pauses
	b.checkNoFailures(e)
}

// checkOutageAtMost is checkOutage for a bar that the release's result cannot excuse.
func (b *bench) checkOutageAtMost(maxSeconds float64, e outageResult) {
	b.atMost(maxSeconds, e.pause.Seconds(), "s")
	b.note += e.pauses
	b.checkNoFailures(e)
}

// checkNoFailures fails the benchmark if a caller got an error, or a permit is stranded: taken, but without a holder.
func (b *bench) checkNoFailures(e outageResult) {
	b.atMost(0, float64(len(e.errors)), "errors")
	b.atMost(0, float64(e.stranded), "stranded")
	if len(e.errors) > 0 {
		b.note += fmt.Sprintf("; %v", e.errors[0])
	}
}

// threeServers starts a cluster whose first server is the leader.
func (b *bench) threeServers(nodes []string) []*process {
	return []*process{b.startServer(nodes...), b.startServer(nodes...), b.startServer(nodes...)}
}

// victimFirst rotates the victim to the front, because most callers of startTraffic connect to the first server.
func victimFirst(servers []*process, victim int) []*process {
	return slices.Concat(servers[victim:], servers[:victim])
}

// rolling restarts each server of a cluster. os.Args[0], the benchmark's own executable, acts as permitd.
func (b *bench) rolling() outageResult {
	return b.restartInTurn(b.threeServers(b.startNodes(fsync...)), os.Args[0])
}

// rollingUpgrade upgrades a cluster from the last release, and rolls it back. It accepts a long pause, because a new
// leader may grant nothing for 4 s while former waiters reconnect, and the next restart may begin that wait anew.
func (b *bench) rollingUpgrade() {
	nodes := b.startNodes(fsync...)
	servers := []*process{b.startBaseline(nodes...), b.startBaseline(nodes...), b.startBaseline(nodes...)}
	b.checkOutageAtMost(7, b.restartInTurn(servers, os.Args[0], servers[0].program))
}

// restartInTurn does one rolling restart for each executable in programs. Even acquires that may not wait must succeed.
func (b *bench) restartInTurn(servers []*process, programs ...string) outageResult {
	t := b.startTraffic(servers...)
	finish := t.holdAndQueue() // A lease and the order of two waiters must survive the restarts.
	for _, program := range programs {
		for _, p := range servers {
			p.end(syscall.SIGTERM)
			p.program = program
			b.start(p)
			time.Sleep(time.Second / 2)
		}
	}
	t.noWait.record(finish())
	e := t.stop()
	e.errors = append(e.errors, e.noWaitErrors...)
	return e
}

func (b *bench) killed() outageResult {
	servers := b.threeServers(b.startNodes(fsync...))
	t := b.startTraffic(servers...)
	servers[0].end(syscall.SIGKILL)
	time.Sleep(2 * time.Second)
	return t.stop()
}

// outageTime is how long a fault lasts, which is longer than any pause that such a row accepts.
const outageTime = 5 * time.Second

func (b *bench) frozen(victim int) outageResult {
	servers := victimFirst(b.threeServers(b.startNodes(fsync...)), victim)
	t := b.startTraffic(servers...)
	b.check(servers[0].Process.Signal(syscall.SIGSTOP))
	time.Sleep(outageTime)
	t.countStranded()
	b.check(servers[0].Process.Signal(syscall.SIGCONT))
	time.Sleep(time.Second)
	return t.stop()
}

// frozenWaiter freezes a follower, releases the locks for which its clients wait, and measures the longest time until a
// lock is granted again. A client with two URLs can fail over and take its lock. If it has only the follower's URL, the
// lock goes to the next waiter. The clients start at staggered times, to cover every phase of their pings.
func (b *bench) frozenWaiter() {
	servers := b.threeServers(b.startNodes(fsync...))
	leader := b.client(servers[0].url)
	follower := servers[1]
	var held []*client.Lease
	var waiters sync.WaitGroup
	// granted has the time of the next grant for each lock. There are ten locks for each kind of client.
	const twoURLs, oneURL = 0, 1
	var granted [2][10]time.Time
	for i := range len(granted[twoURLs]) {
		for kind, url := range []string{twoURLs: follower.url + "," + servers[2].url, oneURL: follower.url} {
			name := fmt.Sprint("lock", kind, i)
			lease, err := leader.Acquire(context.Background(), name, client.Request{Limit: 1})
			b.check(err)
			held = append(held, lease)
			ctx, cancel := context.WithCancel(context.Background())
			wait := func(c *client.Client) {
				if _, err := c.Acquire(ctx, name, client.Request{}); err == nil && ctx.Err() == nil {
					granted[kind][i] = time.Now()
					cancel()
				}
			}
			waiters.Go(func() { wait(b.client(url)) })
			time.Sleep(time.Second / 4)
			waiters.Go(func() { wait(leader) })
		}
	}
	time.Sleep(6 * time.Second)
	b.check(follower.Process.Signal(syscall.SIGSTOP))
	frozen := time.Now()
	inParallel(len(held), len(held), func(i int) { b.check(held[i].Release()) })
	waiters.Wait()
	b.check(follower.Process.Signal(syscall.SIGCONT))
	b.checkTime(3, slices.MaxFunc(granted[twoURLs][:], time.Time.Compare).Sub(frozen).Seconds(), "s")
	b.report(slices.MaxFunc(granted[oneURL][:], time.Time.Compare).Sub(frozen).Seconds(), "s")
}

// cutFromNodes drops all data between the victim and the nodes. All servers must use the same addresses for the nodes,
// so each server gets its own password, by which the relay recognizes the victim's connections.
func (b *bench) cutFromNodes(victim int) outageResult {
	var cut atomic.Bool
	var urls [3][]string
	for _, addr := range b.startNodes(fsync...) {
		addr = b.relay(addr, 0, func(_ int, first []byte) bool {
			return cut.Load() && bytes.Contains(first, fmt.Append(nil, "server", victim))
		})
		for i := range urls {
			urls[i] = append(urls[i], fmt.Sprintf("redis://default:server%d@%s", i, addr))
		}
	}
	servers := []*process{b.startServer(urls[0]...), b.startServer(urls[1]...), b.startServer(urls[2]...)}
	t := b.startTraffic(victimFirst(servers, victim)...)
	cut.Store(true)
	time.Sleep(outageTime)
	t.countStranded()
	return t.stop()
}

// cutFromLeader drops all data between the leader and one of its two followers.
func (b *bench) cutFromLeader() outageResult {
	var cut atomic.Bool
	nodes := b.startNodes(fsync...)
	addr := testenv.Address(b)
	// Connection 0 is spared. It belongs to the other follower, which connects first.
	advertised := b.relay(addr, 0, func(n int, _ []byte) bool { return cut.Load() && n != 0 })
	flags := []string{"--advertise", advertised, "--redis", strings.Join(nodes, ",")}
	leader := b.launchAt(&process{program: os.Args[0]}, addr, "serve", flags)
	other := b.startServer(nodes...)
	t := b.startTraffic(b.startServer(nodes...), leader, other)
	cut.Store(true)
	time.Sleep(outageTime)
	t.countStranded()
	return t.stop()
}

// restart stops the only server, and starts it again after delay. It reports by how much the callers' pause exceeds the
// downtime, which lasts from the server's exit until it is ready again.
func (b *bench) restart(delay time.Duration) {
	p := b.startServer()
	t := b.startTraffic(p)
	finish := t.holdAndQueue()
	p.end(syscall.SIGTERM)
	exited := time.Now()
	time.Sleep(delay)
	var starting sync.WaitGroup
	starting.Go(func() { b.start(p) }) // start polls only every 10 ms, which is too coarse for the downtime.
	for getOK(p.url+"/readyz") != nil {
		time.Sleep(time.Millisecond)
	}
	down := time.Since(exited)
	starting.Wait()
	time.Sleep(time.Second)
	err := finish()
	e := t.stop()
	e.pause -= down
	if err != nil {
		e.errors = append(e.errors, err)
	}
	b.note = fmt.Sprintf("down %.2f s; ", down.Seconds())
	b.checkOutage(0.3, e)
}

// largeFailovers compares the pause of a failover with that of the last release, on the same 100,000 leases.
func (b *bench) largeFailovers() {
	const leases = 100_000
	nodes := b.startNodes(fsync...)
	measure := func(servers [2]*process) (stopped, killed float64) {
		stopped = b.failovers(servers, syscall.SIGTERM).quantile(0.5).Seconds()
		killed = b.failovers(servers, syscall.SIGKILL).quantile(0.5).Seconds()
		for _, p := range servers {
			p.end(syscall.SIGTERM)
		}
		return stopped, killed
	}
	first := b.startBaseline(nodes...)
	c := b.client(first.url)
	inParallel(leases, callers, func(int) {
		_, err := c.Grant(context.Background(), "held", client.Request{Limit: leases, TTL: time.Hour})
		b.check(err)
	})
	oldStopped, oldKilled := measure([2]*process{first, b.startBaseline(nodes...)})
	first = b.startServer(nodes...)
	stopped, killed := measure([2]*process{first, b.startServer(nodes...)})
	b.checkTimeRegression(stopped, oldStopped)
	b.checkTimeRegression(killed, oldKilled)
	b.note = fmt.Sprintf("%.2f s beside %.2f s; %.2f s beside %.2f s", stopped, oldStopped, killed, oldKilled)
}

// calm checks that a slow but healthy cluster has no elections and no reconnects. Each client waits for a permit that
// stays held, so that its Waiting callback reports each reconnect. busyLoops is the number of processes that burn CPU.
// The row with 10,000 connections has none, because this process could not keep its clients going beside them.
func (b *bench) calm(connections, busyLoops int) {
	nodes := b.startNodes(fsync...)
	for i, addr := range nodes {
		nodes[i] = b.startDelayProxy(addr, 150*time.Millisecond)
	}
	servers := b.threeServers(nodes)
	t := b.startTraffic(servers...)
	ctx, stop := context.WithCancel(context.Background())
	var work sync.WaitGroup
	var reconnects, elections atomic.Int64
	inParallel(connections, callers, func(i int) {
		c := b.client(servers[i%3].url + "," + servers[(i+1)%3].url)
		queued := make(chan struct{})
		markQueued := sync.OnceFunc(func() { close(queued) })
		work.Go(func() {
			_, _ = c.Acquire(ctx, "held", client.Request{Waiting: func(w client.Waiting) {
				markQueued()
				if w.Err != nil {
					reconnects.Add(1)
				}
			}})
			markQueued()
		})
		<-queued
	})
	var spinners []*process
	for range busyLoops {
		p := &process{Cmd: exec.Command("sh", "-c", "while kill -0 $PPID; do :; done")}
		b.check(p.Start())
		spinners = append(spinners, p)
	}
	leader := leaderIndex
	for end := time.Now().Add(b.length); time.Now().Before(end); time.Sleep(time.Second / 10) {
		if now := slices.IndexFunc(servers, b.leads); now != leader {
			leader = now
			elections.Add(1)
		}
	}
	b.atMost(0, float64(elections.Load()), "elections")
	b.atMost(0, float64(reconnects.Load()), "reconnects")
	for _, p := range spinners {
		p.end(syscall.SIGKILL)
	}
	stop()
	work.Wait()
	b.atMost(0, float64(len(t.stop().errors)), "errors")
}
