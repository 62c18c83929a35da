package main

// This file checks that the libraries lose no calls in everyday use, where the server is far from its capacity. Each
// row runs one load with the checkout and with a release, each against a server of its own, and counts the successes.

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// successMin is the least share of calls that must succeed. It also bounds the ratio to the release's share.
	successMin = 0.98
	// ordinaryLength is how long calls arrive in each row.
	ordinaryLength = 6 * time.Second
	// ordinaryRate is how many calls arrive each second, unless a row names another number.
	ordinaryRate = 300
	// workMillis is how long a caller works. Without work, the next token of a rate of 1/s would be due just at the end
	// of a timeout of 1 s, and chance would decide.
	workMillis = 40
)

// ordinaryLoad is an everyday use of a library.
type ordinaryLoad struct {
	name, description string
	// timeout is that of each call. Default: 3 s.
	timeout time.Duration
	// link returns the delay of each direction, given the time since the load began. Default: no delay.
	link func(elapsed time.Duration) time.Duration
	// calls directs the application. Default: callers arrive at ordinaryRate for ordinaryLength.
	calls func(b *bench, d *driver) tally
	// needsAllCores keeps the checkout and the release from running at the same time.
	needsAllCores bool
	// freezesLeader connects the application to a follower, and freezes the leader after a second.
	freezesLeader bool
}

var ordinaryLoads = []ordinaryLoad{
	{name: "steady", description: "300 calls a second"},
	{name: "burst", description: "5,000 calls within 0.1 s", calls: func(b *bench, d *driver) tally {
		return b.callsAt(d, 50_000, 100*time.Millisecond)
	}},
	{
		name: "busy", description: "500 calls a second, with 20 computing threads or a loop that blocks for 150 ms",
		needsAllCores: true,
		calls: func(b *bench, d *driver) tally {
			b.order(d, "lag", 20, 150*time.Millisecond)
			return b.callsAt(d, 500, ordinaryLength)
		},
	},
	{
		name: "jobs", description: "300 calls a second, while 5,000 jobs that block for 40 ms wait for 4 permits",
		calls: func(b *bench, d *driver) tally {
			b.order(d, "queue", 5000, 40*time.Millisecond)
			return b.callsAt(d, ordinaryRate, ordinaryLength)
		},
	},
	{name: "slower", description: "the link stalls for 400 ms, and stays 150 ms slower", link: slowerLink},
	{name: "jitter", description: "each direction gets 0 to 400 ms of jitter", link: jitteryLink},
	{
		name: "shaky", description: "3,000 calls within 0.1 s and then 300 a second, on the link with jitter",
		link: jitteryLink,
		calls: func(b *bench, d *driver) tally {
			ended := b.order(d, "arrive", 30_000, 100*time.Millisecond)
			ended.add(b.order(d, "arrive", ordinaryRate, ordinaryLength))
			return b.awaitCalls(d, ended, 3000+ordinaryRate*int(ordinaryLength.Seconds()))
		},
	},
	{name: "failover", description: "the leader freezes; timeout 10 s", timeout: 10 * time.Second, freezesLeader: true},
	{name: "lone", description: "a lone caller uses up a rate of 1/s; timeout 1 s", timeout: time.Second, calls: paced(1)},
	{
		name: "distant", description: "the same on a link of 60 ms", timeout: time.Second,
		link: func(time.Duration) time.Duration { return 30 * time.Millisecond },
		calls: func(b *bench, d *driver) tally {
			b.order(d, "pace", 1, time.Second) // Only a client's first wait may miss its last moments.
			return b.order(d, "pace", 1, ordinaryLength)
		},
	},
	{name: "few", description: "4 callers use up a rate of 4/s; timeout 1 s", timeout: time.Second, calls: paced(4)},
}

var ordinaryRows = func() (rows []row) {
	for _, language := range libraries {
		for _, load := range ordinaryLoads {
			rows = append(rows, row{"ordinary-" + language + "-" + load.name, load.description, func(b *bench) {
				b.compareSuccesses(load.needsAllCores, func(old bool) func() tally { return load.start(b, language, old) })
			}})
		}
	}
	return append(rows,
		row{"ordinary-proxy", "permitd proxy, 250 requests a second, on the link that becomes slower", func(b *bench) {
			b.compareSuccesses(false, b.startProxiedRequests)
		}},
		row{"ordinary-run", "permitd run uses up a rate of 1/s; timeout 1 s", func(b *bench) {
			b.compareSuccesses(false, b.startPacedRuns)
		}},
	)
}()

func slowerLink(elapsed time.Duration) time.Duration {
	const stallBegin, stallEnd = time.Second, 1400 * time.Millisecond
	if elapsed < stallBegin {
		return 0
	}
	return max(0, stallEnd-elapsed) + 75*time.Millisecond
}

func jitteryLink(time.Duration) time.Duration { return rand.N(400 * time.Millisecond) }

func paced(callers int) func(*bench, *driver) tally {
	return func(b *bench, d *driver) tally { return b.order(d, "pace", callers, ordinaryLength) }
}

// compareSuccesses calls start for the checkout, and with old for the release. It then runs the loads that those calls
// have returned. The checkout must also reach successMin by itself, or a bad release would excuse its successors.
func (b *bench) compareSuccesses(oneAtATime bool, start func(old bool) func() tally) {
	var ours, theirs tally
	if oneAtATime {
		ours = start(false)()
		b.End()
		theirs = start(true)()
	} else {
		runOurs, runTheirs := start(false), start(true)
		var running sync.WaitGroup
		running.Go(func() { ours = runOurs() })
		theirs = runTheirs()
		running.Wait()
	}
	share := func(t tally) float64 { return float64(t.grants) / float64(t.calls()) }
	b.atLeast(successMin, share(ours), "succeed")
	b.atLeast(successMin, share(ours)/share(theirs), "x the release")
	b.note = fmt.Sprintf("%d of %d beside %d of %d", ours.grants, ours.calls(), theirs.grants, theirs.calls())
}

// start starts the servers and the application, warms them up, and returns the function that runs the load.
func (l ordinaryLoad) start(b *bench, language string, old bool) func() tally {
	var leader, server *process
	if l.freezesLeader {
		flags := b.storeFlags(b.startNodes())
		leader = b.launch(&process{program: *stormProgram}, "serve", flags)
		server = b.launch(&process{program: *stormProgram}, "serve", flags)
	} else {
		server = b.startInMemory()
	}
	url, disturb := b.changingLink(server, l.link)
	a := application{language: language, clients: 1, limit: 5000, work: workMillis, wait: dayMillis, timeout: 3000}
	if l.timeout > 0 {
		a.timeout = int(l.timeout.Milliseconds())
	}
	d := b.startApplication(a, b.librarySource(old), url)
	b.callsAt(d, 1000, 500*time.Millisecond)

	return func() tally {
		disturb()
		if leader != nil {
			time.AfterFunc(time.Second, func() { b.check(leader.Process.Signal(syscall.SIGSTOP)) })
		}
		if l.calls != nil {
			return l.calls(b, d)
		}
		return b.callsAt(d, ordinaryRate, ordinaryLength)
	}
}

func (b *bench) startInMemory() *process {
	return b.launch(&process{program: *stormProgram}, "serve", []string{"--data", ":memory:"})
}

// changingLink returns a URL of the server. That URL has no delay until begin is called, and then the one that delay
// returns for the time since. A nil delay gives the server's own URL.
func (b *bench) changingLink(server *process, delay func(time.Duration) time.Duration) (url string, begin func()) {
	if delay == nil {
		return server.url, func() {}
	}
	var began atomic.Pointer[time.Time]
	addr := b.varyingRelay(strings.TrimPrefix(server.url, "http://"), dropNothing, func() time.Duration {
		if since := began.Load(); since != nil {
			return delay(time.Since(*since))
		}
		return 0
	})
	return "http://" + addr, func() { began.Store(new(time.Now())) }
}

// permitdProgram returns the checkout's permitd or, if old is true, that of the compared release.
func (b *bench) permitdProgram(old bool) string {
	if !old {
		return os.Args[0]
	}
	program, err := baseline.Program()
	b.check(err)
	return program
}

// startProxiedRequests starts `permitd proxy`, and returns the function that sends requests through it.
func (b *bench) startProxiedRequests(old bool) func() tally {
	upstream := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	b.Cleanup(upstream.Close)
	url, disturb := b.changingLink(b.startInMemory(), slowerLink)
	args := []string{"proxied", "--limit", "5000", "--wait", "3s", "--upstream", upstream.URL, "--url", url}
	proxy := b.launch(&process{program: b.permitdProgram(old)}, "proxy", args)

	return func() tally {
		const interval = time.Second / 250
		const requests = int(ordinaryLength / interval)
		var succeeded atomic.Int64
		var running sync.WaitGroup
		disturb()
		began := time.Now()
		for i := range requests {
			time.Sleep(time.Until(began.Add(time.Duration(i) * interval)))
			running.Go(func() {
				if getOK(proxy.url) == nil {
					succeeded.Add(1)
				}
			})
		}
		running.Wait()
		return tally{grants: int(succeeded.Load()), failures: requests - int(succeeded.Load())}
	}
}

// startPacedRuns starts a server, and returns the function that calls `permitd run` again and again.
func (b *bench) startPacedRuns(old bool) func() tally {
	program, server := b.permitdProgram(old), b.startInMemory()
	return func() (ended tally) {
		for end := time.Now().Add(ordinaryLength); time.Now().Before(end); {
			run := exec.Command(program, "run", "paced", "--rate", "1/s", "--timeout", "1s", "--url", server.url,
				"--", "sleep", fmt.Sprint(workMillis/1000.0))
			if run.Run() == nil {
				ended.grants++
			} else {
				ended.failures++
			}
		}
		return ended
	}
}
