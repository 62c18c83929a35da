// Package upgrade_test upgrades, rolls back and moves clusters of real processes, with earlier releases among them.
package upgrade_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// current is this release's program, for which the test binary stands in.
var current string

func TestMain(m *testing.M) {
	current = launch.ActAsPermitd()
	m.Run()
}

// These are the exit codes of permitd that the tests expect.
const (
	exitUsage       = 64
	exitUnavailable = 69
	exitNoPermit    = 75
	exitConfig      = 78
)

// expect runs a command of this release, which must exit with the code and print the text.
func expect(t *testing.T, code int, text string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, current, args...)
	out, err := cmd.CombinedOutput()
	t.Logf("permitd %s\n%s", strings.Join(args, " "), out)
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
		t.Fatalf("%v, want exit code %d and %q", err, code, text)
	}
}

func startRedis(t *testing.T, n int) (nodes []*redistest.Server) {
	for range n {
		nodes = append(nodes, redistest.Start(t))
	}
	return nodes
}

// addresses returns the nodes as a value of --redis.
func addresses(nodes ...*redistest.Server) string {
	var addrs []string
	for _, node := range nodes {
		addrs = append(addrs, node.Addr)
	}
	return strings.Join(addrs, ",")
}

// server is an address at which one process after another serves.
type server struct {
	*launch.Server
	t *testing.T
}

func newServer(t *testing.T) *server {
	s := &server{Server: launch.NewServer(t), t: t}
	t.Cleanup(s.stop)
	return s
}

func (s *server) stop() { s.Stop(syscall.SIGTERM) }

// restart replaces the process, and waits until the new one is ready.
func (s *server) restart(program string, store ...string) {
	s.t.Helper()
	s.Start(program, append([]string{"serve"}, store...)...)
	s.AwaitReady()
}

// assertLockedOut starts an older release, which must refuse the store.
func (s *server) assertLockedOut(previous string, store ...string) {
	s.t.Helper()
	s.Start(previous, append([]string{"serve"}, store...)...)
	testenv.AwaitText(s.t, "format 6", s.Log) // it gives up
	time.Sleep(3 * time.Second)               // longer than an election takes
	if s.Probe("/readyz") == nil || strings.Contains(s.Log(), "this replica leads") {
		s.t.Fatal("the previous release serves")
	}
	s.stop()
}

// awaitOK waits until one of the servers answers 200.
func awaitOK(t *testing.T, path string, servers ...*server) {
	t.Helper()
	testenv.Await(t, path+" answers 200", func() (errs []error, _ bool) {
		for _, s := range servers {
			errs = append(errs, s.Probe(path))
		}
		return errs, slices.Contains(errs, nil)
	})
}

func connect(t *testing.T, url string) *client.Client {
	c, err := client.New(client.Config{URL: url, Log: slog.New(slog.DiscardHandler)})
	testenv.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// grant takes the only permit of a semaphore for an hour.
func grant(t *testing.T, c *client.Client, semaphore string) client.Grant {
	t.Helper()
	g, err := c.Grant(t.Context(), semaphore, client.Request{Limit: 1, TTL: time.Hour, Wait: time.Minute})
	testenv.NoError(t, err)
	return g
}

// assertRefuses checks that the semaphore grants nothing now.
func (s *server) assertRefuses(semaphore string) {
	s.t.Helper()
	_, err := connect(s.t, s.URL).Grant(s.t.Context(), semaphore, client.Request{Limit: 1, Wait: client.NoWait})
	if p, ok := errors.AsType[*client.Problem](err); !ok || p.Kind != "no_permit" {
		s.t.Fatalf("%s: %v, want no permit", semaphore, err)
	}
}

// assertHolds checks that the lease can be renewed, and that nobody else gets its permit.
func (s *server) assertHolds(g client.Grant) {
	s.t.Helper()
	renewed, err := connect(s.t, s.URL).Renew(s.t.Context(), g.Secret, 0)
	if err != nil || renewed.Fence != g.Fence {
		s.t.Fatalf("renewing: got the fence %d and the error %v, want the fence %d", renewed.Fence, err, g.Fence)
	}
	s.assertRefuses(g.Permits[0].Semaphore)
}

// startLoad gives each server a client that holds a lease throughout, and three that compete for one permit. They check
// that no lease is lost, that the permit has one holder, and that fences grow. awaitProgress waits until each server
// has granted more.
func startLoad(t *testing.T, servers ...*server) (awaitProgress func()) {
	var work sync.WaitGroup
	var holders, fence atomic.Int64
	grants, kept := make([]atomic.Int64, len(servers)), make([]*client.Lease, len(servers))
	for i, s := range servers {
		c := connect(t, s.URL)
		var err error
		kept[i], err = c.Acquire(t.Context(), fmt.Sprint("kept", i), client.Request{
			Limit: 1, TTL: 2 * time.Minute, Wait: testenv.Patience,
		})
		testenv.NoError(t, err)
		for range 3 {
			work.Go(func() {
				for {
					lease, err := c.Acquire(t.Context(), "busy", client.Request{Limit: 1})
					if t.Context().Err() != nil {
						return
					} else if err != nil {
						t.Error(err)
						return
					}
					n := holders.Add(1)
					before := fence.Swap(lease.Fence)
					time.Sleep(10 * time.Millisecond)
					lost := lease.Context().Err() != nil && t.Context().Err() == nil
					if n != 1 || lease.Fence <= before || lost {
						t.Errorf("%d holders, fence %d after %d, lost: %v; want 1 holder, a higher fence and no loss",
							n, lease.Fence, before, context.Cause(lease.Context()))
					}
					holders.Add(-1)
					_ = lease.Release() // the client repeats it while the server is away
					grants[i].Add(1)
				}
			})
		}
	}
	t.Cleanup(work.Wait)
	return func() {
		t.Helper()
		for i, s := range servers {
			goal := grants[i].Load() + 5
			testenv.Await(t, fmt.Sprint(goal, " grants went through ", s.URL), func() (int64, bool) {
				return grants[i].Load(), grants[i].Load() >= goal
			})
			testenv.NoError(t, context.Cause(kept[i].Context()))
			s.assertRefuses(fmt.Sprint("kept", i))
		}
	}
}
