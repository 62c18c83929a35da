package server

import (
	"bufio"
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/httpio"
	"github.com/permitd/permitd/server/internal/testio"
)

// A hold stream is a request whose response stays open, with one message a line. The server renews the lease for as
// long as the client is connected.
//
// s.awaitWaiting waits until db has so many waiters, and s.awaitFree until no permit of db is in use. The constant db
// is the path /v1/semaphores/db.

// holdStreamClient is a hold stream as a test reads it.
type holdStreamClient struct {
	t     *testing.T
	lines *bufio.Scanner
	leave func()
	*http.Response
	last string // the last line, for a wait that fails
}

// openHoldStream opens a hold stream for db. Its client disconnects on leave, or when the test ends.
func (s *replica) openHoldStream(parameters string, headers ...string) *holdStreamClient {
	s.t.Helper()
	ctx, leave := context.WithCancel(s.t.Context())
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, s.url+db+"/hold", strings.NewReader(parameters))
	if err != nil {
		s.t.Fatal(err)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Set(name, value)
	}
	transport := &http.Transport{DialContext: s.dialContext}
	response, err := transport.RoundTrip(r)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		leave()
		_ = response.Body.Close() // it was cut
		transport.CloseIdleConnections()
	})
	return &holdStreamClient{t: s.t, lines: bufio.NewScanner(response.Body), leave: leave, Response: response}
}

// line reads the next line that is not empty; "" at the end.
func (h *holdStreamClient) line() string {
	h.t.Helper()
	late := time.AfterFunc(testenv.Patience, h.leave)
	defer late.Stop()
	for h.lines.Scan() {
		if text := h.lines.Text(); text != "" {
			h.last = text
			return text
		}
	}
	if !late.Stop() {
		h.t.Fatalf("timed out waiting for a line; last saw: %s", h.last)
	}
	return ""
}

// expect reads lines up to a message of this type, passing over waiting and renewed.
func (h *holdStreamClient) expect(want string) message {
	h.t.Helper()
	defer time.AfterFunc(testenv.Patience, h.leave).Stop() // however many renewals come
	for {
		line := h.line()
		var m message
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			h.t.Fatalf("%q instead of %s: %v; last saw: %s", line, want, err, h.last)
		}
		switch m["type"] {
		case want:
			return m
		case "waiting", "renewed":
		default:
			h.t.Fatalf("got %s, want the type %s", line, want)
		}
	}
}

func TestAHoldStreamHoldsAsLongAsItsClientIsThere(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first := s.openHoldStream("limit=1&ttl=3s&holder=anna")
	if h := first.Header; h.Get("Content-Type") != "application/x-ndjson" || h.Get("X-Accel-Buffering") != "no" {
		t.Errorf("got %v, want Content-Type: application/x-ndjson and X-Accel-Buffering: no", h)
	}
	hasFields(t, first.expect("granted"), message{"holder": "anna"})

	second := s.openHoldStream(`{"wait":"1h"}`)
	hasFields(t, second.expect("waiting"), message{"ahead": 0.0})
	first.expect("renewed")

	first.leave()
	second.expect("granted")
	second.leave()
	s.awaitFree()
}

func TestAHoldStreamInTextIsForScripts(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first := s.openHoldStream("limit=1&ttl=3s", "Accept: text/plain")
	word, lease, _ := strings.Cut(first.line(), " ")
	if word != "granted" || !strings.Contains(lease, ".") {
		t.Errorf(`got %s %s, want "granted" and a lease string`, word, lease)
	}

	second := s.openHoldStream("wait=300ms", "Accept: text/plain")
	if line := second.line(); line != "waiting 0" {
		t.Errorf(`got %q, want "waiting 0"`, line)
	}
	if line := second.line(); !strings.HasPrefix(line, "refused no_permit: ") {
		t.Errorf(`got %q, want it to begin with "refused no_permit: "`, line)
	}
	if line := first.line(); !strings.HasPrefix(line, "renewed ") {
		t.Errorf(`got %q, want it to begin with "renewed "`, line)
	}

	// Breaking the lease ends the stream, perhaps after further renewals.
	id, _, _ := strings.Cut(lease, ".")
	s.expectStatus(200, "DELETE", db+"/leases/"+id, "")
	defer time.AfterFunc(testenv.Patience, first.leave).Stop()
	for line := first.line(); line != "lost broken"; line = first.line() {
		if !strings.HasPrefix(line, "renewed ") {
			t.Fatalf("got %q, want a renewal or the loss; last saw: %s", line, first.last)
		}
	}
	if line := first.line(); line != "" || first.lines.Err() != nil {
		t.Errorf("got %q, %v; want a clean end of the stream", line, first.lines.Err())
	}
}

func TestAHoldThatIsRefusedAtOnceIsAnsweredLikeAnAcquire(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=1")
	s.expectStatus(423, "POST", db+"/hold", "wait=0")
	s.expectStatus(422, "POST", db+"/hold", "permits=2")
	s.expectStatus(404, "POST", "/v1/semaphores/none/hold", "")
	for _, body := range []string{"ttl=0", "ttl=2h", "wait=25h", "grace=11m", "grace=1"} {
		s.expectStatus(400, "POST", db+"/hold", body)
	}
	s.expectStatus(405, "GET", db+"/hold", "")
}

func TestARestartEndsHoldStreamsAndLeavesTheirLeases(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first := s.openHoldStream("limit=1")
	first.expect("granted")
	second := s.openHoldStream("wait=1h")
	second.expect("waiting")

	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := s.Shutdown(ctx); err != nil {
		t.Error(err)
	}

	for _, h := range []*holdStreamClient{first, second} {
		m := h.expect("draining")
		if after := m["reconnect_after_ms"].(float64); after < 10 || after > 25 {
			t.Errorf("got %v, want a reconnect_after_ms of 10 to 25", m)
		}
		if line := h.line(); line != "" || h.lines.Err() != nil {
			t.Errorf("got %q, %v; want a clean end of the stream", line, h.lines.Err())
		}
	}
}

// unread is a response that its client does not read at first.
type unread struct {
	*httptest.ResponseRecorder
	read chan struct{}
}

func (u *unread) Write(b []byte) (int, error) {
	<-u.read
	return u.ResponseRecorder.Write(b)
}

// While the handler is stuck in a write, its request is granted and its client leaves. The handler may notice either
// first. If it does not write the grant, the permit must be free in spite of the grace.
func TestAClientThatLeavesBeforeItIsToldOfItsGrantHoldsNothing(t *testing.T) {
	t.Parallel()
	s := serve(t)
	held := s.mustAcquire("db", "limit=1")
	for range 10 {
		ctx, leave := context.WithCancel(t.Context())
		r := httptest.NewRequestWithContext(ctx, "POST", "http://localhost"+db+"/hold?wait=1h&grace=10m", nil)
		r.Header.Set("Accept", "text/plain")
		w := &unread{httptest.NewRecorder(), make(chan struct{})}
		var stream sync.WaitGroup
		stream.Go(func() {
			defer func() { _ = recover() }() // The handler aborts with http.ErrAbortHandler.
			s.ServeHTTP(w, r)
		})
		s.awaitWaiting(1)

		s.expectStatus(200, "POST", "/v1/release", "lease="+held)
		s.awaitWaiting(0)
		leave()
		close(w.read)
		stream.Wait()
		if _, lease, told := strings.Cut(w.Body.String(), "granted "); told {
			held = strings.TrimSpace(lease)
		} else {
			held = s.mustAcquire("db", "wait=1s")
		}
	}
}

// listenOnPipe returns a listener for a server on virtual time.
func listenOnPipe() *testio.PipeListener { return testio.NewPipeListener("127.0.0.1:7707") }

// serveOnVirtualTime is serve with the time of a synctest bubble.
func serveOnVirtualTime(t *testing.T, change ...func(*Config)) *replica {
	t.Helper()
	start := time.Now()
	l := listenOnPipe()
	virtualClock := func(c *Config) {
		c.Engine.Now = func() time.Duration { return time.Since(start) + time.Second }
	}
	return serveAt(t, l, l.Dial, []engine.Node{quorum.NewMemory("memory")}, append(change, virtualClock)...)
}

func TestAClientHearsSomethingEveryFifteenSeconds(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveOnVirtualTime(t)
		h := s.openHoldStream("limit=1&ttl=10m")
		h.expect("granted")
		last := time.Now()
		for range 100 {
			if !h.lines.Scan() {
				t.Fatalf("the stream ended with %v, want another line", h.lines.Err())
			}
			if quiet := time.Since(last); quiet > httpio.AliveAfter {
				t.Errorf("nothing was heard for %v, want at most %v", quiet, httpio.AliveAfter)
			}
			last = time.Now()
		}
		if st := s.status("db"); st.InUse != 1 {
			t.Errorf("got %d permits in use, want 1", st.InUse)
		}
	})
}

// The manual tells callers who send several attempts to leave the key out.
func TestHoldStreamsWithoutAKeyAreRequestsOfTheirOwn(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first := s.openHoldStream("limit=1&wait=1h", "Permitd-Call: x 1")
	granted := first.expect("granted")
	second := s.openHoldStream("limit=1&wait=1h", "Permitd-Call: x 2")
	second.expect("waiting")
	second.leave()
	s.awaitWaiting(0)
	s.expectStatus(423, "POST", db+"/acquire", "wait=0s")
	s.expectStatus(200, "POST", db+"/renew", "lease="+granted["lease"].(string))
}

func TestAfterDrainingALeaseIsRenewedAndReleasedOverREST(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	leader, others := awaitLeader(t, serveReplicas(t, 2))
	h := leader.openHoldStream("limit=1", "Accept: text/plain")
	lease := strings.TrimPrefix(h.line(), "granted ")

	if err := leader.Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}

	testenv.AwaitText(t, "draining ", h.line)
	h.leave()
	others[0].awaitOK("/leader")
	others[0].expectStatus(200, "POST", "/v1/renew", "lease="+lease)
	others[0].expectStatus(423, "POST", db+"/acquire", "wait=0s")
	others[0].expectStatus(200, "POST", "/v1/release", "lease="+lease)
	others[0].awaitFree()
}
