package webroutes

// This file has what scenarios use to send requests, to control their handlers, and to look at permitd.

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// order is the body of a request. The package's comment explains its fields.
type order struct {
	Permitd string  `json:"permitd"`
	Limiter string  `json:"limiter"`
	Options options `json:"options"`
	Call    options `json:"call,omitzero"`
	User    any     `json:"user"`
	Handler string  `json:"handler"`
	Gate    string  `json:"gate,omitempty"`
	BusyMS  int     `json:"busy_ms,omitempty"`

	Earlier  []meeting `json:"earlier,omitempty"`
	Later    []meeting `json:"later,omitempty"`
	Also     []meeting `json:"also,omitempty"`
	ByLease  bool      `json:"by_lease,omitempty"`
	Explicit bool      `json:"explicit,omitempty"`
	Settle   any       `json:"settle,omitempty"` // This is a number or a map.
	Late     bool      `json:"late,omitempty"`
}

// meeting is one of the times that a request meets a limiter.
type meeting struct {
	User    any     `json:"user"`
	Call    options `json:"call,omitzero"`
	Limiter string  `json:"limiter,omitempty"`
	Options options `json:"options,omitzero"`
	Settle  any     `json:"settle,omitempty"`

	also []meeting // Go's application notes the order's Also here.
}

type options struct {
	Rate             string            `json:"rate,omitempty"`
	Concurrency      int               `json:"concurrency,omitempty"`
	Cost             any               `json:"cost,omitempty"` // This is a number or a map.
	Attributes       map[string]string `json:"attributes,omitempty"`
	Wait             string            `json:"wait,omitempty"`
	FailOpen         bool              `json:"fail_open,omitempty"`
	UnavailableAfter string            `json:"unavailable_after,omitempty"`
}

// site is a web site in one scenario: two processes of an application, one limiter, and its permitd server.
type site struct {
	*testing.T
	framework framework
	apps      [2]application

	// server keeps its data in memory, and operator is the test's own client.
	server   *launch.Server
	operator *client.Client

	// These are the parts of each order that a scenario may change. limiter is at first a name that no other site has,
	// so that a site finds its own warnings in the shared logs.
	permitd string
	limiter string
	options options
}

var siteCount atomic.Int64

func newSite(t *testing.T, f framework, apps [2]application) *site {
	s := &site{T: t, framework: f, apps: apps, server: launch.NewServer(t)}
	s.limiter = fmt.Sprintf("route%03d", siteCount.Add(1))
	s.startServer()
	s.useServers(s.server.URL)
	return s
}

func (s *site) startServer(flags ...string) {
	s.server.Start(permitdProgram, append([]string{"serve", "--data", ":memory:"}, flags...)...)
	s.server.AwaitReady()
}

// useCluster gives the site two servers on one Redis, and returns the one that leads.
func (s *site) useCluster() (leader *launch.Server) {
	redis := redistest.Start(s)
	leader, follower := launch.NewServer(s), launch.NewServer(s)
	for _, server := range []*launch.Server{leader, follower} { // The first one leads.
		server.Start(permitdProgram, "serve", "--redis", redis.Addr, "--advertise", server.Addr)
		server.AwaitReady()
	}
	s.useServers(leader.URL, follower.URL)
	return leader
}

// useServers makes the limiter and the operator use these servers, which must have been started.
func (s *site) useServers(urls ...string) {
	list := strings.Join(urls, ",")
	operator, err := client.New(client.Config{URL: list})
	testenv.NoError(s, err)
	s.permitd, s.operator = list, operator
	s.Cleanup(func() {
		operator.Close()
		for _, app := range s.apps { // A client that stayed open would go on dialling a port that is no longer ours.
			post(context.Background(), s.T, app.url+"/close", order{Permitd: list}).want(http.StatusOK)
		}
	})
}

// order returns the order for a user's request, whose handler answers immediately.
func (s *site) order(user any) order {
	o := order{Permitd: s.permitd, Limiter: s.limiter, Options: s.options, User: user, Handler: "answer"}
	if o.Options.UnavailableAfter == "" { // A slow machine must not look like an outage.
		o.Options.UnavailableAfter = testenv.Patience.String()
	}
	return o
}

// send starts a request to the process with this number, which is 0 or 1.
func (s *site) send(process int, o order) *call {
	return post(s.Context(), s.T, s.apps[process].url+"/limited", o)
}

// get starts a request whose handler answers immediately.
func (s *site) get(process int, user any) *call { return s.send(process, s.order(user)) }

// gated starts a request with the handler hold or stream, which the test controls through the gate.
func (s *site) gated(process int, user, handler string) (*call, *gate) {
	return s.sendGated(process, s.order(user), handler)
}

func (s *site) sendGated(process int, o order, handler string) (*call, *gate) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.NoError(s, err)
	g := &gate{t: s.T, listener: listener.(*net.TCPListener)}
	s.Cleanup(g.close)
	o.Handler, o.Gate = handler, listener.Addr().String()
	return s.send(process, o), g
}

// hold returns once a request is admitted. Its handler runs until the gate is closed.
func (s *site) hold(process int, user string) (*call, *gate) {
	s.Helper()
	c, g := s.gated(process, user, "hold")
	g.awaitHandler()
	return c, g
}

// stream returns once the caller has read the first piece of a streamed response.
func (s *site) stream(process int, user string) (*call, *gate) {
	s.Helper()
	c, g := s.gated(process, user, "stream")
	g.awaitHandler()
	g.write("first")
	c.wantPiece("first")
	return c, g
}

// permits returns how many permits of a user are in use, and how many requests wait.
func (s *site) permits(user string) string {
	semaphore, err := s.operator.Semaphore(s.Context(), s.limiter+"/"+user)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d in use, %d waiting", semaphore.Status.InUse, semaphore.Status.Waiting)
}

func (s *site) awaitPermits(user, want string) {
	s.Helper()
	testenv.AwaitEqual(s, "the permits of "+user, want, func() string { return s.permits(user) })
}

// awaitStatus sends requests of a user until one gets the status.
func (s *site) awaitStatus(process int, user string, want int) {
	s.Helper()
	testenv.AwaitEqual(s, "the status for "+user, want, func() int { return s.get(process, user).status() })
}

// awaitWarning waits for a line in a process's log that names the limiter and has the text, and returns that line. It
// fails the test if there are several.
func (s *site) awaitWarning(process int, text string) string {
	s.Helper()
	lines := testenv.Await(s, "a warning with "+text, func() (lines []string, found bool) {
		for line := range strings.Lines(s.apps[process].Log()) {
			if strings.Contains(line, s.limiter) && strings.Contains(line, text) {
				lines = append(lines, line)
			}
		}
		return lines, lines != nil
	})
	if len(lines) > 1 {
		s.Errorf("got the warnings %q, want one", lines)
	}
	return lines[0]
}

// call is a request from the caller's side.
type call struct {
	t *testing.T
	// leave disconnects.
	leave context.CancelFunc
	// answered is closed when either response and body, or err, are set.
	answered chan struct{}
	response *http.Response
	body     *bufio.Reader
	err      error
}

// browser keeps no idle connections, which a web server could close just as a request is sent.
var browser = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 2 * testenv.Patience}

func post(ctx context.Context, t *testing.T, url string, o order) *call {
	text, err := json.Marshal(o)
	testenv.NoError(t, err)
	ctx, leave := context.WithCancel(ctx)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(text))
	testenv.NoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	c := &call{t: t, leave: leave, answered: make(chan struct{})}
	t.Cleanup(leave)
	go func() {
		defer close(c.answered)
		c.response, c.err = browser.Do(request) //nolint:bodyclose // leave closes the connection.
		if c.err != nil {
			return
		}
		c.body = bufio.NewReader(c.response.Body)
		if o.Handler != "stream" && o.Handler != "linger" { // gunicorn serves nobody while it waits for a caller to close its connection.
			var whole []byte
			whole, c.err = io.ReadAll(c.body)
			c.body.Reset(bytes.NewReader(whole))
		}
	}()
	return c
}

// status waits for the response, or for the head of a streamed one.
func (c *call) status() int {
	c.t.Helper()
	<-c.answered
	testenv.NoError(c.t, c.err)
	return c.response.StatusCode
}

// want waits for the whole response, checks its status, and returns its headers.
func (c *call) want(status int) http.Header {
	c.t.Helper()
	got := c.status()
	body, err := io.ReadAll(c.body)
	if got != status || err != nil {
		c.t.Fatalf("got the status %d, the body %.200q and the error %v, want the status %d", got, body, err, status)
	}
	return c.response.Header
}

func (c *call) wantPiece(want string) {
	c.t.Helper()
	status := c.status()
	if got, err := c.body.ReadString('\n'); got != want+"\n" {
		c.t.Fatalf("got the status %d, the piece %q and the error %v, want the piece %q", status, got, err, want)
	}
}

// awaitCut reads the rest of the body, which must break off. It calls nudge until then.
func (c *call) awaitCut(nudge func()) {
	c.t.Helper()
	ended := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, c.body)
		ended <- err
	}()
	testenv.AwaitEqual(c.t, "whether the body has ended", true, func() bool {
		nudge()
		return len(ended) > 0
	})
	if err := <-ended; err == nil {
		c.t.Error("the body ended as if it were complete, want it cut off")
	}
}

// gate is the test's end of the connection that a handler opens.
type gate struct {
	t        *testing.T
	listener *net.TCPListener
	handler  net.Conn
}

// awaitHandler waits until the request is admitted, and its handler runs.
func (g *gate) awaitHandler() {
	g.t.Helper()
	testenv.NoError(g.t, g.listener.SetDeadline(time.Now().Add(testenv.Patience)))
	handler, err := g.listener.Accept()
	if err != nil {
		g.t.Fatalf("the handler has not started: %v", err)
	}
	g.handler = handler
}

// write has a streaming handler send one piece. It does nothing if the handler has ended.
func (g *gate) write(piece string) { _, _ = fmt.Fprintln(g.handler, piece) }

// hasHandlerEnded reports whether the handler closes its connection within a time.
func (g *gate) hasHandlerEnded(within time.Duration) bool {
	testenv.NoError(g.t, g.handler.SetReadDeadline(time.Now().Add(within)))
	_, err := g.handler.Read(make([]byte, 1))
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// close lets the handler end.
func (g *gate) close() {
	_ = g.listener.Close()
	if g.handler != nil {
		_ = g.handler.Close()
	}
}
