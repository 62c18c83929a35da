// Package upgrade_test upgrades, rolls back and moves clusters of real processes, with earlier releases among them.
package upgrade_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command"
)

// current is this release's program, for which the test binary stands in.
var current string

func TestMain(m *testing.M) {
	policies.CompileChild()
	if os.Getenv("BE_PERMITD") != "" {
		os.Exit(command.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
	}
	var err error
	if current, err = os.Executable(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	m.Run()
}

// fromEachOlderFormat runs a test for each release with an older storage format that can share a cluster with this one.
func fromEachOlderFormat(t *testing.T, test func(t *testing.T, previous string, format int)) {
	t.Parallel()
	for format, release := range map[int]released.Release{2: released.V02, 3: released.V03, 4: released.V04, 5: released.V05} {
		t.Run(release.String(), func(t *testing.T) {
			t.Parallel()
			test(t, build(t, release), format)
		})
	}
}

func build(t *testing.T, release released.Release) string {
	released.Need(t)
	program, err := release.Program()
	testenv.NoError(t, err)
	return program
}

func process(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = append(os.Environ(), "BE_PERMITD=1")
	return cmd
}

// expect runs a command of this release, which must exit with the code and print the text.
func expect(t *testing.T, code int, text string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Patience)
	defer cancel()
	cmd := process(ctx, current, args...)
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

func list(nodes ...*redistest.Server) string {
	var addrs []string
	for _, node := range nodes {
		addrs = append(addrs, node.Addr)
	}
	return strings.Join(addrs, ",")
}

// server is an address at which one process after another serves.
type server struct {
	t        *testing.T
	url, log string
	cmd      *exec.Cmd
}

func newServer(t *testing.T) *server {
	s := &server{t: t, url: "http://" + testenv.Address(t), log: filepath.Join(t.TempDir(), "log")}
	t.Cleanup(func() {
		s.stop()
		if t.Failed() {
			t.Log(s.url, s.logged())
		}
	})
	return s
}

func (s *server) logged() string {
	text, _ := os.ReadFile(s.log)
	return string(text)
}

func (s *server) stop() {
	if s.cmd != nil {
		running := s.cmd.Process
		defer time.AfterFunc(testenv.Patience, func() {
			s.t.Errorf("%s goes on %v after SIGTERM", s.url, testenv.Patience)
			_ = running.Signal(syscall.SIGQUIT) // it logs what it does
		}).Stop()
		_ = running.Signal(syscall.SIGTERM)
		_ = s.cmd.Wait()
		s.cmd = nil
	}
}

func (s *server) launch(program string, store ...string) {
	s.stop()
	log, err := os.Create(s.log)
	testenv.NoError(s.t, err)
	cmd := process(context.Background(), program, append([]string{"serve", "--listen", strings.TrimPrefix(s.url, "http://")}, store...)...)
	cmd.Stderr = log
	testenv.NoError(s.t, cmd.Start())
	s.cmd = cmd
	testenv.NoError(s.t, log.Close())
}

// restart replaces the process, and waits until the new one is ready.
func (s *server) restart(program string, store ...string) {
	s.t.Helper()
	s.launch(program, store...)
	awaitOK(s.t, "/readyz", s)
}

// lockedOut starts an older release, which must refuse the store.
func (s *server) lockedOut(previous string, store ...string) {
	s.t.Helper()
	s.launch(previous, store...)
	testenv.AwaitText(s.t, "format 6", s.logged) // it gives up
	time.Sleep(3 * time.Second)                  // longer than an election takes
	if s.get("/readyz") == nil || strings.Contains(s.logged(), "this replica leads") {
		s.t.Fatal("the previous release serves")
	}
	s.stop()
}

// get fails unless the status is 200.
func (s *server) get(path string) error {
	response, err := testenv.HTTP.Get(s.url + path)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s%s: %s", s.url, path, response.Status)
	}
	return errors.Join(err, response.Body.Close())
}

// awaitOK waits until one of the servers answers 200.
func awaitOK(t *testing.T, path string, servers ...*server) {
	t.Helper()
	testenv.Await(t, path+" answers 200", func() (errs []error, _ bool) {
		for _, s := range servers {
			errs = append(errs, s.get(path))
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
	_, err := connect(s.t, s.url).Grant(s.t.Context(), semaphore, client.Request{Limit: 1, Wait: client.NoWait})
	if p, ok := errors.AsType[*client.Problem](err); !ok || p.Kind != "no_permit" {
		s.t.Fatalf("%s: %v, want no permit", semaphore, err)
	}
}

// assertHolds checks that the lease can be renewed, and that nobody else gets its permit.
func (s *server) assertHolds(g client.Grant) {
	s.t.Helper()
	renewed, err := connect(s.t, s.url).Renew(s.t.Context(), g.Secret, 0)
	if err != nil || renewed.Fence != g.Fence {
		s.t.Fatalf("renewing: got the fence %d and the error %v, want the fence %d", renewed.Fence, err, g.Fence)
	}
	s.assertRefuses(g.Permits[0].Semaphore)
}

// startLoad gives each server a client that holds a lease throughout, and three that compete for one permit. They check that no lease
// is lost, that the permit has one holder, and that fences grow. progress waits until each server has granted more.
func startLoad(t *testing.T, servers ...*server) (progress func()) {
	var work sync.WaitGroup
	var holders, fence atomic.Int64
	grants, kept := make([]atomic.Int64, len(servers)), make([]*client.Lease, len(servers))
	for i, s := range servers {
		c := connect(t, s.url)
		var err error
		kept[i], err = c.Acquire(t.Context(), fmt.Sprint("kept", i), client.Request{Limit: 1, TTL: 2 * time.Minute, Wait: testenv.Patience})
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
					n, before := holders.Add(1), fence.Swap(lease.Fence)
					time.Sleep(10 * time.Millisecond)
					if n != 1 || lease.Fence <= before || lease.Context().Err() != nil && t.Context().Err() == nil {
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
			testenv.Await(t, fmt.Sprint(goal, " grants went through ", s.url), func() (int64, bool) {
				return grants[i].Load(), grants[i].Load() >= goal
			})
			testenv.NoError(t, context.Cause(kept[i].Context()))
			s.assertRefuses(fmt.Sprint("kept", i))
		}
	}
}
