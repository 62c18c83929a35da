package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// These tests cover the lease channel, the WebSocket over which clients acquire and hold. A client names each request
// with a ref, which the server's messages repeat.
//
// hasFields compares only the fields that it is given. s.expectStatus sends a request, checks the status of the
// response, and returns its body. The constant db is the path /v1/semaphores/db.

// wsClient is the client's end of a lease channel, which a test drives message by message.
type wsClient struct {
	*websocket.Conn
	t *testing.T
	// last is the last message that was read, which a failure shows.
	last []byte
	// skipSchema turns off the check of each message against the schema, which is slow.
	skipSchema bool
}

// message is a decoded JSON object.
type message = map[string]any

// open opens a lease channel, which is closed with the test. Headers are "Name: value".
func (s *replica) open(headers ...string) *wsClient {
	s.t.Helper()
	return openChannel(s.t, s.dialContext, s.url, headers...)
}

// send formats a message and sends it.
func (w *wsClient) send(format string, args ...any) {
	w.t.Helper()
	if err := w.WriteMessage(websocket.TextMessage, fmt.Appendf(nil, format, args...)); err != nil {
		w.t.Fatal(err)
	}
}

// trySend is send for another goroutine than the test's, or for a write that may fail. The next read shows a failure.
func (w *wsClient) trySend(format string, args ...any) {
	_ = w.WriteMessage(websocket.TextMessage, fmt.Appendf(nil, format, args...))
}

// startWait sets one deadline for all reads that follow. The server's own messages would put off a deadline for
// each read for ever.
func (w *wsClient) startWait() {
	w.t.Helper()
	if err := w.SetReadDeadline(time.Now().Add(testenv.Patience)); err != nil {
		w.t.Fatal(err)
	}
}

// next reads any message. If there is none, it fails with what is awaited.
func (w *wsClient) next(awaited string) (m message) {
	w.t.Helper()
	_, text, err := w.ReadMessage()
	if err != nil {
		w.t.Fatalf("instead of %s: %v; last saw: %s", awaited, err, w.last)
	}
	w.last = text
	assert.MustUnmarshal(w.t, string(text), &m)
	return m
}

// expect returns the next message of this type. It skips the types that the server sends unasked, and fails on others.
func (w *wsClient) expect(want string) message {
	w.t.Helper()
	w.startWait()
	for {
		m := w.next(want)
		if !w.skipSchema {
			if err := serverMessages.Validate(m); err != nil {
				w.t.Errorf("%v: got %v, want it to fit the schema", m, err)
			}
		}
		switch m["type"] {
		case want:
			return m
		case "welcome", "waiting", "alive", "renewed":
		default:
			w.t.Fatalf("got %v, want the type %s", m, want)
		}
	}
}

// awaitCloseCode reads until the connection ends and returns the code.
func (w *wsClient) awaitCloseCode() int {
	w.t.Helper()
	w.startWait()
	for {
		_, text, err := w.ReadMessage()
		if e, ok := errors.AsType[*websocket.CloseError](err); ok {
			return e.Code
		} else if err != nil {
			w.t.Fatalf("no close frame: %v; last saw: %s", err, w.last)
		}
		w.last = text
	}
}

// expectClose reads until the connection ends, and checks the close code.
func (w *wsClient) expectClose(want int) {
	w.t.Helper()
	if code := w.awaitCloseCode(); code != want {
		w.t.Errorf("got the close code %d, want %d", code, want)
	}
}

func TestALeaseIsGrantedRenewedAndReleasedOverTheChannel(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.open()
	hasFields(t, w.expect("welcome"), message{"version": "test", "principal": auth.Nobody.Name, "alive_ms": 15000.0})

	w.send(`{"type":"acquire","ref":"1","semaphore":"db","permits":2,"limit":2,"holder":"anna"}`)
	granted := w.expect("granted")
	hasFields(t, granted, message{"ref": "1", "holder": "anna"})
	assertAtLeast(t, granted, "validity_ms", 25_000)

	w.send(`{"type":"acquire","ref":"2","semaphore":"db"}`)
	waiting := w.expect("waiting")
	hasFields(t, waiting, message{"ref": "2", "ahead": 0.0})
	assertHasText(t, waiting, "place")

	w.send(`{"type":"renew","ref":"3","lease":"%s","ttl":"1m"}`, granted["lease"])
	renewed := w.expect("renewed")
	hasFields(t, renewed, message{"ref": "3", "id": granted["id"]})
	assertAtLeast(t, renewed, "validity_ms", 50_000)

	// The answer to the release and the waiter's grant may come in either order.
	w.send(`{"type":"release","ref":"4","lease":"%s"}`, granted["lease"])
	byType := map[any]message{}
	for range 2 {
		m := w.next("released and granted")
		byType[m["type"]] = m
	}
	hasFields(t, byType["released"], message{"state": "released"})
	hasFields(t, byType["granted"], message{"ref": "2"})

	// A release can be repeated.
	w.send(`{"type":"release","ref":"5","lease":"%s"}`, granted["lease"])
	w.expect("released")

	w.send(`{"type":"cancel","ref":"6","of":"2"}`)
	w.expect("cancelled")

	w.send(`{"type":"ping","ref":"7"}`)
	if m := w.expect("pong"); m["clock_ms"] == nil {
		t.Errorf("got %v, want a clock_ms in it", m)
	}
	s.awaitFree()
}

// One channel holds a lease, and then sends invalid messages and requests that are refused. It must stay open.
func TestAnInvalidMessageIsAnsweredAndCostsNoLease(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.open()
	w.send(`{"type":"acquire","ref":"held","semaphore":"db","limit":1}`)
	lease := w.expect("granted")["lease"]

	// These messages are invalid. field is the one that the error must name, if any.
	for _, test := range []struct{ text, field string }{
		{`[1]`, ""},
		{`null`, "ref"},
		{`{`, ""},
		{``, ""},
		{`{"type":"ping","ref":"1"} {}`, ""},
		{"{\"type\":\"ping\",\"ref\":\"\xff\"}", ""},
		{`{}`, "ref"},
		{`{"type":"ping"}`, "ref"},
		{`{"type":"ping","ref":7}`, "ref"},
		{`{"type":"ping","ref":"` + strings.Repeat("x", 65) + `"}`, "ref"},
		{`{"ref":"x"}`, "type"},
		{`{"ref":"x","type":"take"}`, "type"},
		{`{"ref":"x","type":"ping","extra":1}`, "extra"},
		{`{"ref":"x","type":"watch","topic":"weather"}`, "topic"},
		{`{"ref":"held","type":"acquire","semaphore":"db"}`, "ref"},
		{`{"ref":"x","type":"acquire"}`, "permits"},
		{`{"ref":"x","type":"acquire","semaphore":"a\u0000b","limit":1}`, "semaphore"},
		{`{"ref":"x","type":"acquire","semaphore":"db","permits":0}`, "permits"},
		{`{"ref":"x","type":"acquire","semaphore":"db","permits":"3"}`, "permits"},
		{`{"ref":"x","type":"acquire","semaphore":"db","permits":1e308}`, "permits"},
		{`{"ref":"x","type":"acquire","semaphore":"db","permits":1,"permits":1}`, "permits"},
		{`{"ref":"x","type":"acquire","semaphore":"db","Permits":1}`, "Permits"},
		{`{"ref":"x","type":"acquire","semaphore":"db","ttl":0}`, "ttl"},
		{`{"ref":"x","type":"acquire","semaphore":"db","wait":"25h"}`, "wait"},
		{`{"ref":"x","type":"acquire","semaphore":"db","grace":"11m"}`, "grace"},
		{`{"ref":"x","type":"release","lease":7}`, "lease"},
		{`{"ref":"x","type":"renew","ttl":0,"lease":"x"}`, "ttl"},
	} {
		w.send("%s", test.text)
		m := w.expect("error")
		if m["kind"] != "bad_request" {
			t.Errorf("%.80s: got %v, want the kind bad_request", test.text, m)
		}
		if test.field != "" && m["field"] != test.field {
			t.Errorf("%.80s: got %v, want the field %q", test.text, m, test.field)
		}
	}

	// These messages are valid, but their requests are refused.
	for _, test := range []struct{ text, kind string }{
		{`{"ref":"x","type":"acquire","semaphore":"none"}`, "unknown_semaphore"},
		{`{"ref":"x","type":"acquire","semaphore":"db","permits":2}`, "weight_exceeds_limit"},
		{`{"ref":"x","type":"acquire","semaphore":"db","limit":3}`, "limit_mismatch"},
		{`{"ref":"x","type":"acquire","semaphore":"db","wait":0}`, "no_permit"},
		{`{"ref":"x","type":"acquire","semaphore":"db","wait":"50ms"}`, "no_permit"},
		{`{"ref":"x","type":"release","lease":"aaaaaaaaaaaaaaaa.bbbb"}`, "unknown_lease"},
		{`{"ref":"x","type":"attach","lease":"aaaaaaaaaaaaaaaa.bbbb"}`, "unknown_lease"},
	} {
		w.send("%s", test.text)
		m := w.expect("refused")
		if m["kind"] != test.kind {
			t.Errorf("%.80s: got %v, want the kind %s", test.text, m, test.kind)
		}
		hasFields(t, m, message{"ref": "x"})
		assertHasText(t, m, "detail")
	}

	// The lease has outlived all of that.
	w.send(`{"ref":"x","type":"release","lease":"%s"}`, lease)
	w.expect("released")
}

func TestALeaseThatIsAttachedElsewhereMoves(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first, second := s.open(), s.open()
	lease := s.mustAcquire("db", "limit=1")
	for _, w := range []*wsClient{first, second} {
		w.send(`{"type":"attach","ref":"1","semaphore":"db","lease":"%s"}`, lease)
		hasFields(t, w.expect("granted"), message{"lease": lease})
	}
	hasFields(t, first.expect("lost"), message{"reason": "moved"})
	if err := first.Close(); err != nil { // The close of an earlier connection must not end the lease.
		t.Fatal(err)
	}

	id, _, _ := strings.Cut(lease, ".")
	s.expectStatus(200, "DELETE", db+"/leases/"+id+"?reason=maintenance", "")
	hasFields(t, second.expect("lost"), message{"reason": "broken", "detail": "maintenance"})
}

func TestARestartTellsItsChannelsAndLeavesTheirLeases(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.open()
	w.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1}`)
	w.expect("granted")

	stopped := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		stopped <- s.Shutdown(ctx)
	}()
	draining := w.expect("draining")
	if after := draining["reconnect_after_ms"].(float64); after < 10 || after > 25 {
		t.Errorf("got %v, want a reconnect_after_ms of 10 to 25", draining)
	}
	w.expectClose(websocket.CloseServiceRestart)
	if err := testenv.Receive(t, "Shutdown returns", stopped); err != nil {
		t.Error(err)
	}
}

// Over 10,000 requests of a channel wait for jobs. The same channel must still be able to acquire db.
func TestWaitersLeaveRoomForWhatTheHolderAsksNext(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.open()
	w.skipSchema = true
	s.mustAcquire("jobs", "limit=1&ttl=1h")
	go func() {
		for i := range 10_100 {
			w.trySend(`{"type":"acquire","ref":"%d","semaphore":"jobs","wait":"1h"}`, i)
		}
		w.trySend(`{"type":"acquire","ref":"inner","semaphore":"db","limit":1}`)
	}()
	hasFields(t, w.expect("granted"), message{"ref": "inner"})
}

func TestThousandsOfHoldersComeBackAtOnce(t *testing.T) {
	t.Parallel()
	const connections, each = 50, 100
	s := serve(t)
	var leases sync.Map // The key is the number of the connection, a space, and the ref.
	// holdAll opens all connections, sends request j over connection i, waits for the grants, and closes again.
	holdAll := func(text func(i, j int) string) {
		var all sync.WaitGroup
		for i := range connections {
			all.Go(func() {
				w := s.open()
				w.skipSchema = true
				for j := range each {
					w.send("%s", text(i, j))
				}
				for range each {
					m := w.expect("granted")
					leases.Store(fmt.Sprint(i, " ", m["ref"]), m["lease"])
				}
				_ = w.Close() // The grace keeps the leases.
			})
		}
		all.Wait()
	}

	holdAll(func(_, j int) string {
		return fmt.Sprintf(`{"type":"acquire","ref":"%d","semaphore":"db","limit":%d,"grace":"5m"}`, j,
			connections*each)
	})
	holdAll(func(i, j int) string {
		lease, _ := leases.Load(fmt.Sprint(i, " ", j))
		return fmt.Sprintf(`{"type":"attach","ref":"%d","lease":"%s","grace":"5m"}`, j, lease)
	})

	if st := s.status("db"); st.InUse != connections*each {
		t.Errorf("got %d permits in use, want %d", st.InUse, connections*each)
	}
}

func TestAClientThatAnswersPingsStays(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveOnVirtualTime(t)
		w := s.open()
		start := time.Now()
		for time.Since(start) < 5*time.Minute {
			last := time.Now()
			if _, _, err := w.ReadMessage(); err != nil { // Reading answers the pings.
				t.Fatal(err)
			}
			if quiet := time.Since(last); quiet > httpio.AliveAfter {
				t.Errorf("nothing was heard for %v, want at most %v", quiet, httpio.AliveAfter)
			}
		}
		_ = w.Close() // the server notices
	})
}

var errDown = errors.New("the disk is full")

// The only node fails all writes, so nobody can lead. The server closes its channels, and names the cause over REST.
// Once the node works again, the lease is still there.
func TestWithoutALeaderClientsAreSentToOtherReplicas(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		start := time.Now()
		node := quorumtest.NewWire(quorum.NewMemory("memory"))
		l := listenOnPipe()
		s := serveAt(t, l, l.Dial, []engine.Node{node}, func(c *Config) {
			c.Engine.Now = func() time.Duration { return time.Since(start) + time.Second }
		})
		holder, idle := s.open(), s.open()
		holder.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"ttl":"10m"}`)
		holder.expect("granted")

		node.Set(quorumtest.FailWrites(errDown))
		failed := time.Now()
		var both sync.WaitGroup
		for _, w := range []*wsClient{holder, idle} {
			both.Go(func() { w.expectClose(websocket.CloseServiceRestart) })
		}
		both.Wait()
		if after := time.Since(failed); after < 10*time.Second || after > 30*time.Second {
			t.Errorf("closed after %v, want 10s to 30s", after)
		}

		for path, status := range map[string]int{"/readyz": 503, db: 503, "/v1/nodes": 200, "/healthz": 200} {
			text := s.expectStatus(status, "GET", path, "")
			if path != "/healthz" && !strings.Contains(text, errDown.Error()) {
				t.Errorf("%s: got %s, want %q in it", path, text, errDown)
			}
		}
		assert.Contains(t, s.expectStatus(503, "POST", "/v1/nodes/recover", "without=memory"), errDown.Error())

		node.Set(nil)
		s.awaitOK("/readyz")
		if st := s.status("db"); st.InUse != 1 {
			t.Errorf("got %d permits in use, want 1", st.InUse)
		}
	})
}

// The leader announces an address at which nothing listens. A follower must refuse a release, and not leave its client
// waiting.
func TestAReleaseIsAnsweredWhereTheLeaderCannotBeReached(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		start := time.Now()
		now := func() time.Duration { return time.Since(start) + time.Second }
		nodes := []engine.Node{quorum.NewMemory("a"), quorum.NewMemory("b"), quorum.NewMemory("c")}
		l := listenOnPipe()
		// Without Advertise it never says that nobody reaches it, so it is not replaced.
		leader := serveAt(t, l, l.Dial, nodes,
			func(c *Config) {
				c.Engine.Now = now
				c.Advertise = ""
				c.Engine.Announce = "http://127.0.0.1:1"
			})
		lease := leader.mustAcquire("db", `{"limit":1,"ttl":"10m"}`)

		// The follower never becomes ready, so serveAt cannot start it.
		l = listenOnPipe()
		s, err := New(Config{Engine: engine.Config{Nodes: nodes, Now: now}, Advertise: "127.0.0.1:2", LocalOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		var served sync.WaitGroup
		served.Go(func() { _ = s.Serve(l) })
		time.Sleep(time.Second)

		follower := &replica{Server: s, t: t, url: "http://127.0.0.1:7707", dialContext: l.Dial}
		w := follower.open()
		w.send(`{"type":"release","ref":"1","lease":%q}`, lease)
		hasFields(t, w.expect("refused"), message{"kind": api.KindNoLeader})
		if err := s.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
		served.Wait()
	})
}

func TestSharesGroupsAndEstimatesWorkForClients(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(422, "PUT", db, "limit=2&share_max=1")
	s.expectStatus(201, "PUT", db, "limit=2&share_by=tenant&share_max=1")
	for range 3 { // Ended leases let the server estimate waits.
		s.expectStatus(200, "POST", "/v1/release", "lease="+s.mustAcquire("db", "attr.tenant=x"))
	}

	// The tenant x is at its cap, so only y gets the free permit.
	held := s.mustAcquire("db", "attr.tenant=x")
	p := problemIn(t, s.expectStatus(423, "POST", db+"/acquire", "wait=0&attr.tenant=x"))
	assert.Equal(t, "kind", p.Kind, api.KindNoPermit)
	assert.Equal(t, "in_use", p.InUse, 1)
	assert.Equal(t, "limit", p.Limit, 2)
	s.mustAcquire("db", "attr.tenant=y")

	// A newer waiter supersedes the older one of its group.
	w := s.open()
	ask := func(ref string) {
		w.send(`{"type":"acquire","ref":"%s","semaphore":"db","wait":"1m",`+
			`"attributes":{"tenant":"x"},"supersede":"main"}`, ref)
	}
	ask("old")
	w.expect("waiting")
	ask("new")
	hasFields(t, w.expect("refused"), message{"ref": "old", "kind": "superseded"})
	s.expectStatus(200, "POST", "/v1/release", "lease="+held)
	hasFields(t, w.expect("granted"), message{"ref": "new"})
}
