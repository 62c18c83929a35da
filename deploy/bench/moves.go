package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// moveRows restart the servers with --from-redis while the callers of traffic.go run, and measure their longest pause.
var moveRows = []row{
	{"move", "rolling move to new nodes, fsync: the pause with one server; with two", func(b *bench) {
		b.checkOutage(1, b.rollingMove(1, b.startNodes(fsync...), b.startNodes(fsync...), 0))
		b.note += "; "
		b.checkOutage(1, b.rollingMove(2, b.startNodes(fsync...), b.startNodes(fsync...), 0))
	}},
	{"moveswap", "the same with two servers, one node swapped", func(b *bench) {
		from := b.startNodes(fsync...)
		b.checkOutage(4, b.rollingMove(2, from, b.swapOneNode(from), 0))
	}},
	{"move100k", "the same with two servers, new nodes and 100,000 leases", func(b *bench) {
		e := b.rollingMove(2, b.startNodes(fsync...), b.startNodes(fsync...), 100_000)
		b.checkOutage(callerTimeout.Seconds(), e)
	}},
	{"moveprobed", "the same behind a Kubernetes Service's probes: new nodes; one node swapped", func(b *bench) {
		// A job of permitd run is stopped after as little as 8 s without a server.
		b.checkOutageAtMost(8, b.moveBehindService(b.startNodes(fsync...), b.startNodes(fsync...)))
		b.note += "; "
		from := b.startNodes(fsync...)
		b.checkOutageAtMost(8, b.moveBehindService(from, b.swapOneNode(from)))
	}},
}

func (b *bench) swapOneNode(nodes []string) []string {
	return append(slices.Clone(nodes[1:]), redistest.Start(b, fsync...).Addr)
}

func moveFlags(from, to []string) []string {
	return []string{"--redis", strings.Join(to, ","), "--from-redis", strings.Join(from, ",")}
}

// rollingMove restarts the servers in turn, the leader last. The leader is locked out for outageTime before that, so
// its callers must leave it by themselves.
func (b *bench) rollingMove(serverCount int, from, to []string, leases int) outageResult {
	var servers []*process
	for range serverCount {
		servers = append(servers, b.startServer(from...))
	}
	c := b.client(servers[0].url)
	inParallel(leases, callers, func(int) {
		_, err := c.Grant(context.Background(), "ballast", client.Request{Limit: leases, TTL: time.Hour})
		b.check(err)
	})
	t := b.startTraffic(servers...)
	finish := t.holdAndQueue()
	for _, p := range slices.Backward(servers) {
		p.end(syscall.SIGTERM)
		p.args = append([]string{"serve", "--listen", strings.TrimPrefix(p.url, "http://")}, moveFlags(from, to)...)
		b.start(p)
		time.Sleep(outageTime)
	}
	lost := finish()
	e := t.stop()
	if e.pause > callerTimeout {
		e = e.withoutTimeouts()
	}
	return e.withError(lost)
}

// callerTimeout is how long a proxy waits for a server, and a Go client for the confirmation of a release.
const callerTimeout = 5 * time.Second

// withoutTimeouts moves the calls that found no server from the errors to the note. It is for a pause that may exceed
// callerTimeout, and has a bar of its own. Such a call loses no lease and no place, and a release that is lost counts
// as a stranded permit.
func (e outageResult) withoutTimeouts() outageResult {
	all := len(e.errors)
	e.errors = slices.DeleteFunc(e.errors, client.IsUnavailable)
	e.pauses += fmt.Sprintf(", %d calls found no server in time", all-len(e.errors))
	return e
}

// withError adds err to the errors, unless it is nil.
func (e outageResult) withError(err error) outageResult {
	if err != nil {
		e.errors = append(e.errors, err)
	}
	return e
}

// moveBehindService rolls out the new flags as the Deployment in deploy/kubernetes does: each old server is stopped
// once a new one counts as ready. The callers know only the Service. Each new server just misses its first probe.
func (b *bench) moveBehindService(from, to []string) outageResult {
	s := b.startService()
	old := []*process{b.startServer(from...), b.startServer(from...)}
	for _, p := range old {
		s.add(p.url)
	}
	t := b.startTraffic(&process{url: s.url})
	finish := t.holdAndQueue()
	var stops sync.WaitGroup
	for _, p := range slices.Backward(old) {
		next := b.launchAt(&process{program: os.Args[0]}, testenv.Address(b), "serve", moveFlags(from, to))
		time.Sleep(readinessPeriod)
		s.add(next.url)
		s.remove(p.url)
		stops.Go(func() {
			time.Sleep(preStopSleep)
			p.end(syscall.SIGTERM)
		})
	}
	stops.Wait()
	time.Sleep(outageTime)
	lost := finish()
	return t.stop().withoutTimeouts().withError(lost)
}

// These are from deploy/kubernetes/base/permitd.yaml. readinessFailures is the default of Kubernetes.
const (
	readinessPeriod   = 2 * time.Second
	readinessFailures = 3
	preStopSleep      = 3 * time.Second
)

// service imitates a Service of Kubernetes. It passes each new connection to a random server that counts as ready, and
// leaves open connections alone.
type service struct {
	url string

	mu    sync.Mutex
	ready []string // ready has the URLs of the servers that count as ready.
}

func (b *bench) startService() *service {
	l := b.listen()
	s := &service{url: fmt.Sprint("http://", l.Addr())}
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			go s.carry(near)
		}
	}()
	return s
}

func (s *service) carry(near net.Conn) {
	defer func() { _ = near.Close() }()
	s.mu.Lock()
	ready := slices.Clone(s.ready)
	s.mu.Unlock()
	if len(ready) == 0 {
		return
	}
	far, err := net.Dial("tcp", strings.TrimPrefix(ready[rand.N(len(ready))], "http://"))
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(far, near)
		_ = far.Close()
	}()
	_, _ = io.Copy(near, far)
}

// add adds a server that is ready, and probes it until it no longer counts as ready.
func (s *service) add(url string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = append(s.ready, url)
	go func() {
		for failures := 0; failures < readinessFailures; {
			time.Sleep(readinessPeriod)
			failures++
			if getOK(url+"/readyz") == nil {
				failures = 0
			}
		}
		s.remove(url)
	}()
}

func (s *service) remove(url string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = slices.DeleteFunc(s.ready, func(other string) bool { return other == url })
}
