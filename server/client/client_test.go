package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
)

// These tests run the client against one real server on a loopback port, which keeps its data in memory.

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// place is where a server runs: it may be stopped and started again, with the same address and the same permits.
type place struct {
	t      *testing.T
	node   engine.Node
	addr   string
	server *server.Server
	served chan error
}

// start runs a server until the test ends.
func start(t *testing.T) *place {
	p := &place{t: t, node: quorum.NewMemory("memory"), addr: testenv.Address(t)}
	p.start()
	t.Cleanup(p.stop)
	return p
}

func (p *place) start() {
	p.t.Helper()
	l, err := net.Listen("tcp", p.addr)
	if err != nil {
		p.t.Fatal(err)
	}
	p.served = make(chan error, 1)
	p.server, err = server.New(server.Config{Engine: engine.Config{Nodes: []engine.Node{p.node}}, LocalOnly: true})
	if err != nil {
		p.t.Fatal(err)
	}
	go func() { p.served <- p.server.Serve(l) }()
	if err := p.server.Ready(p.t.Context()); err != nil {
		p.t.Fatal(err)
	}
}

func (p *place) stop() {
	if p.server == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := errors.Join(p.server.Shutdown(ctx), testenv.Receive(p.t, "Serve returns", p.served)); err != nil {
		p.t.Error(err)
	}
	p.server = nil
}

// connect returns a client of the server at addr, which may also be a list of addresses with commas.
func connect(t *testing.T, addr string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{URL: "http://" + addr})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// acquire returns a lease, or ends the test.
func acquire(t *testing.T, c *client.Client, name string, r client.Request) *client.Lease {
	t.Helper()
	l, err := c.Acquire(t.Context(), name, r)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// await waits until so many permits are in use and so many requests wait.
func await(t *testing.T, c *client.Client, name string, inUse, waiting int) {
	t.Helper()
	testenv.Await(t, fmt.Sprint(name, " has ", inUse, " in use and ", waiting, " waiting"), func() (any, bool) {
		s, err := c.Semaphore(t.Context(), name)
		if err != nil {
			t.Fatal(err)
		}
		return s.Status, s.Status.InUse == inUse && s.Status.Waiting == waiting
	})
}

func TestManyLeasesShareAConnectionAndNeverExceedTheLimit(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	var mu sync.Mutex
	held := map[int]bool{} // by slot
	var work sync.WaitGroup
	for range 50 {
		work.Go(func() {
			l, err := c.Acquire(t.Context(), "db", client.Request{Limit: 3})
			if err != nil {
				t.Error(err)
				return
			}
			slot := l.Permits[0].Slots[0]
			mu.Lock()
			if held[slot] {
				t.Errorf("slot %d is held twice", slot)
			}
			held[slot] = true
			mu.Unlock()
			time.Sleep(time.Millisecond)
			mu.Lock()
			delete(held, slot)
			mu.Unlock()
			if err := l.Release(); err != nil {
				t.Error(err)
			}
			if !errors.Is(l.Context().Err(), context.Canceled) || l.Validity() != 0 {
				t.Error("a released lease is still trusted")
			}
		})
	}
	work.Wait()
	await(t, c, "db", 0, 0)
}

func TestALeaseMayHavePermitsOfSeveralSemaphores(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	l := acquire(t, c, "gpu", client.Request{Permits: 2, Also: map[string]int{"licence": 1}, Limit: 2})
	got := map[string]int{}
	for _, p := range l.Permits {
		got[p.Semaphore] = p.Weight
	}
	if got["gpu"] != 2 || got["licence"] != 1 {
		t.Errorf("got the weights %v, want 2 of gpu and 1 of licence", got)
	}
}

func TestACancelledRequestLeavesTheLine(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	acquire(t, c, "db", client.Request{Limit: 1})
	ctx, cancel := context.WithCancelCause(t.Context())
	errGaveUp := errors.New("the caller gave up")
	places := make(chan client.Waiting, 10)
	go func() {
		if w := <-places; w.Ahead != 0 || w.Err != nil {
			t.Errorf("got the place %+v, want nobody ahead and no error", w)
		}
		cancel(errGaveUp)
	}()

	_, err := c.Acquire(ctx, "db", client.Request{Waiting: func(w client.Waiting) { places <- w }})

	if !errors.Is(err, errGaveUp) {
		t.Errorf("cancelled Acquire: got %v, want the context's cause %q", err, errGaveUp)
	}
	// This request follows the cancel on the same connection, so the server has seen the cancel by then.
	_, err = c.Acquire(t.Context(), "db", client.Request{Wait: client.NoWait})
	if p, ok := errors.AsType[*client.Problem](err); !ok || p.Waiting != 0 {
		t.Errorf("Acquire after the cancellation: got %v, want a problem with no waiters", err)
	}
}

func TestCloseGivesEverythingBack(t *testing.T) {
	t.Parallel()
	p := start(t)
	c, other := connect(t, p.addr), connect(t, p.addr)
	var leases []*client.Lease
	for range 5 {
		leases = append(leases, acquire(t, c, "db", client.Request{Limit: 5, TTL: time.Minute}))
	}
	waits := make(chan error)
	go func() {
		_, err := c.Acquire(t.Context(), "db", client.Request{})
		waits <- err
	}()
	await(t, other, "db", 5, 1)

	c.Close()

	if err := testenv.Receive(t, "the waiting call ends", waits); err == nil {
		t.Error("a closed client has got a lease")
	}
	s, err := other.Semaphore(t.Context(), "db")
	if err != nil || s.Status.InUse != 0 {
		t.Errorf("after Close: got the status %+v, %v; want no permit in use", s.Status, err)
	}
	for _, l := range leases {
		if l.Context().Err() == nil {
			t.Error("a lease has survived Close")
		}
	}
	if _, err := c.Acquire(t.Context(), "db", client.Request{}); err == nil {
		t.Error("Acquire after Close: got a lease, want an error")
	}
}

func TestALostLeaseSaysWhy(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	l := acquire(t, c, "db", client.Request{Limit: 1})
	if _, err := c.Break(t.Context(), "db", l.ID, "maintenance"); err != nil {
		t.Fatal(err)
	}
	testenv.Receive(t, "the lease is lost", l.Context().Done())
	lost, ok := errors.AsType[*client.LostError](context.Cause(l.Context()))
	if !ok || lost.Reason != "broken" || lost.Detail != "maintenance" {
		t.Errorf("got the cause %v, want a LostError with the reason broken and the detail maintenance",
			context.Cause(l.Context()))
	}
	if err := l.Release(); !errors.Is(err, lost) {
		t.Errorf("Release: got %v, want %v", err, lost)
	}
}

func TestRefusalsHaveTheirKind(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	acquire(t, c, "db", client.Request{Limit: 1})
	for kind, r := range map[string]client.Request{
		"no_permit":            {Wait: client.NoWait},
		"limit_mismatch":       {Limit: 2},
		"weight_exceeds_limit": {Permits: 2},
		"bad_request":          {Priority: 1000},
	} {
		_, err := c.Acquire(t.Context(), "db", r)
		if p, ok := errors.AsType[*client.Problem](err); !ok || p.Kind != kind {
			t.Errorf("got %v, want a problem of the kind %s", err, kind)
		}
	}
	if _, err := c.Acquire(t.Context(), "unknown", client.Request{}); err == nil {
		t.Error("Acquire of an unknown semaphore: got a lease, want an error")
	}
}

// One caller holds the only permit, and three queue up one after the other. Then the server restarts.
func TestLeasesAndPlacesInLineSurviveARestartOfTheOnlyServer(t *testing.T) {
	t.Parallel()
	p := start(t)
	c := connect(t, p.addr)
	held := acquire(t, c, "db", client.Request{Limit: 1, TTL: time.Minute})
	order := make(chan int, 3)
	for i := range 3 {
		waits := make(chan struct{})
		inLine := sync.OnceFunc(func() { close(waits) })
		go func() {
			l, err := c.Acquire(t.Context(), "db", client.Request{Waiting: func(client.Waiting) { inLine() }})
			if err != nil {
				t.Error(err)
				return
			}
			order <- i
			if err := l.Release(); err != nil {
				t.Error(err)
			}
		}()
		testenv.Receive(t, "the request waits", waits)
	}

	p.stop()
	p.start()

	other := connect(t, p.addr)
	await(t, other, "db", 1, 3)
	if err := context.Cause(held.Context()); err != nil {
		t.Fatal("the lease was lost: ", err)
	}
	if err := held.Release(); err != nil {
		t.Error(err)
	}
	var got []int
	for range 3 {
		got = append(got, testenv.Receive(t, fmt.Sprint("a waiter is served after ", got), order))
	}
	if !slices.IsSorted(got) {
		t.Errorf("the waiters were served in the order %v, want [0 1 2]", got)
	}
}

func TestWhoWaitsGoesOnWaitingWhenTheServerHasForgottenEverything(t *testing.T) {
	t.Parallel()
	p := start(t)
	c := connect(t, p.addr)
	held := acquire(t, c, "db", client.Request{Limit: 1})
	got := make(chan error)
	go func() {
		_, err := c.Acquire(t.Context(), "db", client.Request{Limit: 1})
		got <- err
	}()
	await(t, connect(t, p.addr), "db", 1, 1)

	p.stop()
	p.node = quorum.NewMemory("another") // The server comes back without its data.
	p.start()

	testenv.Receive(t, "the forgotten lease is lost", held.Context().Done())
	if err := testenv.Receive(t, "the waiter is granted", got); err != nil {
		t.Error(err)
	}
}

// proxy passes connections on until it is cut.
type proxy struct {
	net.Listener
	mu    sync.Mutex
	conns []net.Conn
}

func newProxy(t *testing.T, to string) *proxy {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{Listener: l}
	var work sync.WaitGroup
	work.Go(func() {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			conn, err := net.Dial("tcp", to)
			if err != nil {
				_ = from.Close()
				continue
			}
			p.mu.Lock()
			p.conns = append(p.conns, from, conn)
			p.mu.Unlock()
			for _, pair := range [][2]net.Conn{{from, conn}, {conn, from}} {
				work.Go(func() {
					_, _ = io.Copy(pair[0], pair[1])
					_ = pair[0].Close()
				})
			}
		}
	})
	t.Cleanup(func() {
		_ = l.Close()
		p.cut()
		work.Wait()
	})
	return p
}

// cut ends all connections.
func (p *proxy) cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.conns = nil
}

func TestLeasesSurviveAProxyThatRestartsAgainAndAgain(t *testing.T) {
	t.Parallel()
	p := start(t)
	between := newProxy(t, p.addr)
	c, other := connect(t, between.Addr().String()), connect(t, p.addr)
	var leases []*client.Lease
	for i := range 10 {
		leases = append(leases, acquire(t, c, fmt.Sprint("s", i), client.Request{Limit: 1}))
	}
	for range 5 {
		between.cut()
		for i := range leases { // each is asked for over the new connection
			if _, err := c.Acquire(t.Context(), fmt.Sprint("s", i), client.Request{Wait: client.NoWait}); err == nil {
				t.Fatal("a permit was granted twice")
			}
		}
	}
	for i, l := range leases {
		if err := context.Cause(l.Context()); err != nil {
			t.Fatal(err)
		}
		await(t, other, fmt.Sprint("s", i), 1, 0)
	}
}

func TestWithoutAServerARequestFailsWhenItsWaitIsOver(t *testing.T) {
	t.Parallel()
	c := connect(t, testenv.Address(t)) // nobody answers there
	for _, wait := range []time.Duration{client.NoWait, 300 * time.Millisecond} {
		told := make(chan client.Waiting, 100)
		_, err := c.Acquire(t.Context(), "db", client.Request{
			Wait: wait, Waiting: func(w client.Waiting) { told <- w },
		})
		if _, isProblem := errors.AsType[*client.Problem](err); err == nil || isProblem {
			t.Errorf("Acquire with a wait of %v: got %v, want an error that is not a Problem", wait, err)
		}
		if w := testenv.Receive(t, "Waiting is called", told); w.Err == nil {
			t.Errorf("Waiting got %+v, want the error of the connection", w)
		}
	}
}

func TestListsHaveWhatWasAskedFor(t *testing.T) {
	t.Parallel()
	c := connect(t, start(t).addr)
	for i := range 3 {
		_, err := c.Put(t.Context(), fmt.Sprintf("a%d", i), client.Definition{Limit: i + 1}, client.IfAbsent)
		if err != nil {
			t.Fatal(err)
		}
	}
	var names []string
	for s, err := range c.Semaphores(t.Context(), "a") {
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, s.Name)
	}
	if !slices.Equal(names, []string{"a0", "a1", "a2"}) {
		t.Errorf("got the semaphores %v, want [a0 a1 a2]", names)
	}
}
