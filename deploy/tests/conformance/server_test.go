package conformance

// This file runs the real servers of the scenarios.

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"syscall"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// permitd is a server that can be ended and started again, with the same address and the same permits.
type permitd struct {
	*client.Client // to look and to operate
	t              *testing.T
	addr, url      string
	program        string
	args           []string
	process        *launch.Server
	virtual        *virtualServer // instead of the process, on virtual time
}

var useRelease = flag.Bool("release", false, "run the scenarios against a server of the last release")

// serverProgram returns the permitd under test.
func serverProgram(t *testing.T) string {
	if *useRelease {
		return lastRelease(t)
	}
	return current
}

func lastRelease(t *testing.T) string { return released.Last.NeedProgram(t) }

// start starts the permitd under test with these flags of serve, and waits until it is ready.
func start(t *testing.T, args ...string) *permitd {
	t.Helper()
	return startFor(t, serverProgram(t), client.Config{URL: "http://"}, args...)
}

// startFor is start for any binary. operator configures the test's own client, and has only the scheme as its URL.
func startFor(t *testing.T, program string, operator client.Config, args ...string) *permitd {
	t.Helper()
	p := &permitd{t: t, program: program, args: args}
	if bubbleOf(t) != nil {
		p.addr = address(t)
		t.Cleanup(func() { p.end(syscall.SIGKILL) })
	} else {
		p.process = launch.NewServer(t)
		p.addr = p.process.Addr
	}
	p.url = operator.URL + p.addr
	operator.URL = p.url
	operator.HTTP = httpClient(t)
	p.Client = must(client.New(operator))
	t.Cleanup(p.Close)
	p.start()
	return p
}

// start returns when the server grants permits.
func (p *permitd) start() {
	p.t.Helper()
	if b := bubbleOf(p.t); b != nil {
		p.virtual = b.serve(p.t, p.addr, p.args)
	} else {
		args := []string{"serve", "--allow-origin", pages.URL}
		p.process.Start(p.program, append(args, p.args...)...)
	}
	testenv.Await(p.t, "the server is ready", func() (any, bool) {
		err := p.Ready(p.t.Context())
		return err, err == nil
	})
}

// end sends a signal, and waits for the end of the server.
func (p *permitd) end(with syscall.Signal) {
	if p.process != nil {
		p.process.Stop(with)
	} else {
		p.signal(with) // A virtual server has ended when this returns.
	}
}

// signal sends a signal. After SIGSTOP, it waits until all threads of the server have stopped.
func (p *permitd) signal(s syscall.Signal) {
	switch {
	case p.virtual != nil:
		p.virtual.signal(s)
	case p.process != nil:
		err := p.process.Signal(s) // it may have ended
		if err == nil && s == syscall.SIGSTOP {
			must(syscall.Wait4(p.process.PID(), nil, syscall.WUNTRACED, nil))
		}
	}
}

// await waits until so many permits are in use and so many requests wait.
func (p *permitd) await(name string, inUse, waiting int) {
	p.t.Helper()
	testenv.Await(p.t, fmt.Sprintf("%d of %s are in use and %d wait", inUse, name, waiting), func() (any, bool) {
		s, err := p.Semaphore(p.t.Context(), name)
		if err != nil {
			return err, false
		}
		return s.Status, s.Status.InUse == inUse && s.Status.Waiting == waiting
	})
}

// breaks ends a lease of the semaphore name immediately, as an operator would.
func (p *permitd) breaks(name string, lease event, reason string) {
	p.t.Helper()
	if _, err := p.Break(p.t.Context(), name, p.idOf(lease), reason); err != nil {
		p.t.Error(err)
	}
}

func (p *permitd) metrics() string {
	connect := func(_ context.Context, _, addr string) (net.Conn, error) { return dial(p.t, addr) }
	transport := &http.Transport{DialContext: connect, DisableKeepAlives: true}
	answer, err := (&http.Client{Transport: transport, Timeout: waitTimeout}).Get(p.url + "/metrics")
	if err != nil {
		p.t.Fatal(err)
	}
	defer func() { _ = answer.Body.Close() }()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		p.t.Fatal(err)
	}
	return string(text)
}

// idOf returns the ID of a granted lease, and fails the test if the server does not list that lease. It searches by the
// fence, because a command under permitd run knows no ID.
func (p *permitd) idOf(granted event) string {
	for l, err := range p.Leases(p.t.Context(), client.LeaseFilter{}) {
		if err == nil && l.Fence == granted.Fence && (granted.ID == "" || granted.ID == l.ID) {
			return l.ID
		}
	}
	p.t.Fatalf("the server does not list %+v", granted)
	return ""
}
