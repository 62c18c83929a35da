// Package conformance tests the clients of all languages against real servers: they behave alike.
package conformance

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// current is the test binary, which stands in for this tree's permitd and for the Go actor.
var current string

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "actor" {
		goActor(os.Stdin, os.Stdout, client.Config{})
		return
	}
	current = launch.ActAsPermitd()
	closeBrowser := prepareBrowser()
	code := m.Run()
	closeBrowser()
	if err := stopIdleProcesses(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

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

func lastRelease(t *testing.T) string { return releasedProgram(t, released.Last) }

func releasedProgram(t *testing.T, r released.Release) string {
	released.Need(t)
	return must(r.Program())
}

func start(t *testing.T, args ...string) *permitd {
	t.Helper()
	return startFor(t, serverProgram(t), client.Config{URL: "http://"}, args...)
}

// startFor starts a server that this operator can use, whose URL is only the scheme.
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

func (p *permitd) breaks(name string, lease event, reason string) {
	p.t.Helper()
	if _, err := p.Break(p.t.Context(), name, p.idOf(lease), reason); err != nil {
		p.t.Error(err)
	}
}

type scenario struct {
	name  string
	needs abilities
	run   func(*testing.T, *actor)
}

func TestAllClientsBehaveAlike(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	scenarios := []scenario{
		{"wait in line", 0, waitInLine},
		{"hear their place among all tenants", library, hearPlaceAmongTenants},
		{"are told why a lease was lost", 0, areToldWhy},
		{"notice nothing when the server restarts", library | timed, noticeNoRestart},
		{"stop trusting a lease when the server is gone for too long", library | timed, stopTrusting},
		{"do not believe renewals that come late, nor the clock of an earlier cluster", library | timed, ignoreLateRenewals},
		{"whose clock stood still learn that from a pong", library | timed, learnOfPauseFromPong},
		{"whose clock stood still ping when a grant shows that", library | timed, learnOfPauseFromGrant},
		{"whose clock stood still lose no lease by a grant after a long wait", library | timed, keepLeaseAtLateGrant},
		{"take all that is free without waiting", library, takeAllFree},
		{"need a token", 0, needAToken},
		{"say why they were refused", library, sayWhyRefused},
		{"give everything back when they are closed", library, giveBack},
		{"leave the line when cancelled", cancels, leaveTheLine},

		{"keep the limit over TLS with tokens, latency, cuts and a restart", 0, keepTheLimit},
		{"stop working before the next holder starts when cut off", timed, stopWhenCutOff},
		{"keep a revoked lease until the work has stopped", timed, keepRevokedLease},
		{"wait for the holder that they supersede", timed, awaitSuperseded},
		{"send only their own wait again after they have superseded a holder", library | timed, resendOwnWait},
		{"get the same lease when a grant was lost", library, recoverLostGrant},
		{"discard a grant that is read after its end", library | timed, discardStaleGrant},
		{"keep a short lease through a short outage", timed, surviveShortOutage},
		{"move on from a server that goes down or silent", timed, failOver},
		{"try every server even without a wait", 0, tryEveryServer},
		{"do not wait for ever for a silent server", library | timed, boundSilence},
		{"ping often only at the front of a queue", timed, probeOnlyAtTheFront},
		{"retry, fail over and report an outage for the same kinds of errors", library | timed, treatKindsAlike},
		{"name the holder in a refusal, but not in its text", library, nameTheHolder},
		{"tell an outage from a full semaphore at their timeout", timed, timeOut},
		{"take no refusal for an outage", timed, refusalIsNoOutage},
		{"release on disconnect, but not when they move or the server restarts", timed, releaseOnDisconnect},
		{"notice a disconnect that directly follows a message", library, hangUpAfterAMessage},
		{"try again over a new connection when the old one was dead", library, tryAfterDeadConnection},
		{"finish nested acquires of many tasks", library | cancels, nest},

		{"do not trust a lease because a server without it answers pings", library | timed, distrustUnattachedLease},
		{"release a long lease that they lost in an outage", library | timed, releaseLongLeaseLate},
		{"stop working when a stalled attempt reaches an older server", 0, stallAtOlderServer},
		{"get their permit when one direction is cut", timed, surviveOneWayCut},

		{"accept the same spellings of a URL", 0, acceptSpellings},
		{"fail at once when a retry cannot help", native, failAtOnce},
		{"fail only the call that is too large", library, failOversizedCall},
		{"keep secrets out of errors and logs", 0, keepSecrets},
		{"fail a call whose answer they cannot read", 0, failOnUnreadableAnswer},

		{"behind a proxy wait through its 404 during a restart", timed, outlastMissingRoute},
		{"behind a proxy take a deleted route for no outage", library | timed, giveUpDeletedRoute},
		{"behind a proxy name a redirect, and send it no secret", native, nameRedirects},
		{"behind a proxy refuse headers that they cannot send", native, refuseBadHeaders},

		{"pay costs and get slot names", 0, payCosts},
		{"settle across a cut, and when closed", library, settle},
		{"ask for a backoff", library, backOff},
		{"consume, warn once, and settle a lease that was lost", library, consume},
		{"send no cost to a server without budgets", 0, omitCosts},

		{"leave nothing taken when calls time out at a frozen server", library | timed, timeOutAtFrozenServer},
		{"cancel through another server what they were granted unheard", library | timed, cancelElsewhere},
		{"keep a lease when a stalled attempt arrives", timed, holdThroughStall},
		{"keep waiting when a stalled attempt arrives", timed, waitThroughStall},
		{"supersede nobody with a stalled call that they gave up", timed, giveUpDuringStall},
		{"do not count as waiting after their wait", timed, leaveNoPlace},
		{"report a takeover that overtakes their release", library, reportTakeoverDuringRelease},
		{"report no takeover that may be their own attempt", library, tellTakeoverFromOwnAttempt},
		{"tell that a grant is over a limit that is only observed", library, readOverLimit},
	}
	for _, test := range scenarios {
		forActors(t, test.needs, " clients "+test.name, func(t *testing.T, begin starter) {
			a := begin(t)
			test.run(t, a)
			if !t.Failed() {
				a.finish()
			}
		})
	}
	forActors(t, native, " clients read the environment only without a URL", readEnvironment)
	forActors(t, native, " clients behind a proxy send its sign-in headers", sendHeaders)
	forActors(t, native, " clients use no proxy on loopback", skipProxy)
}

func forActors(t *testing.T, needs abilities, name string, run func(*testing.T, starter)) {
	if *allRuntimes {
		forRuntimes(t, name, run)
	}
	for language, kind := range actors {
		if (kind.can|timed)&needs == needs {
			t.Run(language+name, func(t *testing.T) {
				if kind.can&needs&timed != 0 && !*useRelease {
					onVirtualTime(t, func(t *testing.T) { run(t, kind.start) })
					return
				}
				t.Parallel()
				run(t, kind.start)
			})
		}
	}
}

var allRuntimes = flag.Bool("runtimes", false, "run all scenarios in Bun and Deno, too")

func forRuntimes(t *testing.T, name string, run func(*testing.T, starter)) {
	for runtime, begin := range map[string]starter{"Bun": inBun, "Deno": inDeno} {
		t.Run("JavaScript in "+runtime+name, func(t *testing.T) {
			t.Parallel()
			run(t, begin)
		})
	}
}

func TestBunAndDenoCheckCertificates(t *testing.T) {
	t.Parallel()
	forRuntimes(t, "", func(t *testing.T, begin starter) {
		readEnvironment(t, begin)
		failAtOnce(t, begin(t))
	})
}

func waitInLine(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.connect("ben", s.url, "")
	first := a.acquire("anna", "gpu", client.Request{Limit: 1})
	before := first.expect("granted")
	second := a.acquire("ben", "gpu", client.Request{Wait: time.Hour})
	if e := second.expect("waiting"); e.Ahead != 0 {
		t.Errorf("the first waiter has %d ahead, want 0", e.Ahead)
	}
	third := a.acquire("ben", "gpu", client.Request{})
	if e := third.expect("waiting"); e.Ahead != 1 {
		t.Errorf("the second waiter has %d ahead, want 1", e.Ahead)
	}
	first.release()
	after := second.expect("granted")
	if after.Fence <= before.Fence || len(after.Slots) != 1 || after.Slots[0] != 0 {
		t.Errorf("the next grant is %+v, want only slot 0 and a fence above %v", after, before.Fence)
	}
	second.release()
	third.expect("granted")
}

func hearPlaceAmongTenants(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:", "--declare", testenv.TempFile(t, []byte(`semaphores: {game: {limit: 1, share_by: tenant}}`)))
	s.await("game", 0, 0)
	a.connect("anna", s.url, "")
	a.acquire("anna", "game", client.Request{}).expect("granted")
	for total, tenant := range []string{"acme", "beta", "gamma"} {
		if *useRelease {
			total = -1
		}
		e := a.acquire("anna", "game", client.Request{Attributes: map[string]string{"tenant": tenant}}).expect("waiting")
		if e.Ahead != 0 || e.AheadTotal != total {
			t.Errorf("%s: got %d ahead and %d in total, want 0 and %d", tenant, e.Ahead, e.AheadTotal, total)
		}
	}
}

func areToldWhy(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	k := a.acquire("anna", "gpu", client.Request{Limit: 1})
	s.breaks("gpu", k.expect("granted"), "maintenance")
	if e := k.expect("lost"); e.Reason != "broken" || e.Detail != "maintenance" {
		t.Errorf("got %+v, want a loss with the reason broken and the detail \"maintenance\"", e)
	}
}

func noticeNoRestart(t *testing.T, a *actor) {
	s := start(t, "--data", t.TempDir())
	a.connect("anna", s.url, "")
	var held []*ask
	var leases []event
	for i := range 3 {
		held = append(held, a.acquire("anna", "gpu", client.Request{Limit: 3}))
		leases = append(leases, held[i].expect("granted"))
	}
	next := a.acquire("anna", "gpu", client.Request{})
	next.expect("waiting")
	if text := s.metrics(); !strings.Contains(text, "permitd_websocket_connections 1\n") {
		t.Error("the leases do not share a connection")
	}
	s.end(syscall.SIGTERM)
	s.start()
	s.await("gpu", 3, 1)
	held[0].release()
	next.expect("granted")
	s.breaks("gpu", leases[1], "enough") // who hears that has attached the lease
	if e := held[1].expect("lost"); e.Reason != "broken" || e.Detail != "enough" {
		t.Errorf("got %+v, want a loss with the reason broken and the detail \"enough\"", e)
	}
	held[2].release()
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

func stopTrusting(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	k := a.acquire("anna", "gpu", client.Request{Limit: 1, TTL: 2 * time.Second})
	k.expect("granted")
	s.end(syscall.SIGKILL)
	k.isLostAs("expired")
	a.acquire("anna", "gpu", client.Request{}).expect("unreachable")
	a.acquire("anna", "gpu", client.Request{Wait: 100 * time.Millisecond}).expect("failed")
}

// A laptop that wakes up reads what came while it slept. Here all renewals are as old as the grant. Later the address serves another
// cluster, whose clock is an hour further on.
func ignoreLateRenewals(t *testing.T, a *actor) {
	began := time.Now()
	var ahead atomic.Int64
	clock := func() int64 { return 1000 + ahead.Load() + time.Since(began).Milliseconds() }
	url := serveHTTP(t, func(w http.ResponseWriter, r *http.Request) {
		if !websocket.IsWebSocketUpgrade(r) { // Firefox tries plain requests too.
			return
		}
		upgrader := websocket.Upgrader{Subprotocols: []string{"permitd.v1"}, CheckOrigin: func(*http.Request) bool { return true }}
		ws, err := upgrader.Upgrade(w, r, nil)
		if err != nil {
			t.Error(err)
			return
		}
		defer func() { _ = ws.Close() }()
		heard := make(chan map[string]any)
		go func() {
			defer close(heard)
			for m := (map[string]any{}); ws.ReadJSON(&m) == nil; m = nil {
				heard <- m
			}
		}()
		granted := int64(0)
		err = ws.WriteJSON(map[string]any{"type": "welcome"})
		for err == nil {
			select {
			case m := <-heard:
				switch m["type"] {
				case nil: // the client is gone
					return
				case "ping":
					err = ws.WriteJSON(map[string]any{"type": "pong", "ref": m["ref"], "clock_ms": clock()})
				case "acquire":
					granted = clock()
					err = ws.WriteJSON(map[string]any{
						"type": "granted", "ref": m["ref"], "lease": "a.b", "id": "a", "fence": 1, "holder": "anna", "clock_ms": granted,
						"ttl_ms": 2000, "validity_ms": 1650, "permits": []any{map[string]any{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
					})
				}
			case <-time.After(100 * time.Millisecond):
				if granted > 0 {
					err = ws.WriteJSON(map[string]any{"type": "renewed", "id": "a", "clock_ms": granted, "validity_ms": 1650})
				}
			}
		}
	})
	a.connect("anna", url, "")
	for range 2 {
		k := a.acquire("anna", "gpu", client.Request{TTL: 2 * time.Second})
		k.expect("granted")
		k.isLostAs("expired")
		ahead.Store(time.Hour.Milliseconds())
	}
}

func takeAllFree(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.acquire("anna", "gpu", client.Request{Limit: 3}).expect("granted")
	if e := a.acquire("anna", "gpu", client.Request{Permits: client.AllFree}).expect("granted"); len(e.Slots) != 2 {
		t.Errorf("got the slots %v, want the 2 that were free", e.Slots)
	}
	a.acquire("anna", "gpu", client.Request{Permits: client.AllFree}).failsAs("no_permit")
}

func needAToken(t *testing.T, a *actor) {
	tokens := tokensFile(t)
	s := start(t, "--data", ":memory:", "--tokens", tokens)
	for name, wrong := range map[string]string{"nobody": "", "mallory": "wrong"} {
		a.connect(name, s.url, wrong)
		a.acquire(name, "gpu", client.Request{Limit: 1}).failsAs("unauthenticated")
	}
	a.connect("anna", s.url, token+"\n")
	a.acquire("anna", "gpu", client.Request{Limit: 1}).expect("granted")
}

func sayWhyRefused(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.acquire("anna", "gpu", client.Request{Limit: 1}).expect("granted")
	for kind, r := range map[string]client.Request{
		"no_permit": {Wait: client.NoWait}, "limit_mismatch": {Limit: 2}, "bad_request": {Limit: 2_000_000},
	} {
		a.acquire("anna", "gpu", r).failsAs(kind)
	}
}

func giveBack(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.connect("ben", s.url, "")
	a.acquire("anna", "gpu", client.Request{Limit: 2}).expect("granted")
	works := a.ask(order{Do: "acquire", Client: "ben", Semaphore: "gpu", Linger: true})
	works.expect("granted")
	waits := a.acquire("ben", "gpu", client.Request{})
	waits.expect("waiting")
	a.close("ben")
	works.expect("stopping")
	waits.expect("failed")
	if strings.Contains(t.Name(), "asyncio") { // only there does the client know when the work has ended
		s.await("gpu", 2, 0)
		a.order(order{Do: "release", As: works.as})
	}
	a.acquire("anna", "gpu", client.Request{}).expect("granted")
}

var tasks = flag.Int("tasks", 300, "how many tasks of one client make nested acquires")

func nest(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	k := a.ask(order{Do: "nest", Client: "anna", Count: *tasks})
	for done := int64(0); done < int64(*tasks); done += 1000 {
		testenv.Await(t, fmt.Sprint(done, " tasks have finished"), func() (int64, bool) {
			db, _ := s.Semaphore(t.Context(), "db")
			return db.Status.GrantedTotal, db.Status.GrantedTotal >= done
		})
	}
	k.expect("released")
	if status := must(s.Semaphore(t.Context(), "db")).Status; status.GrantedTotal != int64(*tasks) || status.InUse != 0 {
		t.Errorf("got %d grants and %d permits in use, want %d and 0", status.GrantedTotal, status.InUse, *tasks)
	}
}

func leaveTheLine(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	a.connect("ben", deadURL(t), "")
	first := a.acquire("anna", "gpu", client.Request{Limit: 1})
	first.expect("granted")
	all := []*ask{a.acquire("ben", "gpu", client.Request{})}
	for range 10 {
		all = append(all, a.acquire("anna", "gpu", client.Request{}))
	}
	all[0].expect("unreachable")
	s.await("gpu", 1, 10)
	for _, k := range all {
		a.order(order{Do: "cancel", As: k.as})
		if e := k.expect("failed"); strings.Contains(e.Detail, "closed") {
			t.Errorf("got %+v, want a cancellation whose detail does not say \"closed\"", e)
		}
	}
	// A waiter is away for a moment while the server cancels it. This grant comes after the cancels, on the same connection.
	a.acquire("anna", "other", client.Request{Limit: 1}).expect("granted")
	testenv.Await(t, "nobody waits", func() ([]client.Waiter, bool) {
		waiters, err := s.Waiters(t.Context(), "gpu")
		if err != nil || len(waiters) > 0 && waiters[0].Away {
			t.Fatalf("got the waiters %+v and the error %v, want no place kept after a cancel", waiters, err)
		}
		return waiters, len(waiters) == 0
	})
	first.release()
	a.acquire("anna", "gpu", client.Request{}).expect("granted")
}

func TestAPythonProgramThatIsInterruptedKeepsNoPermit(t *testing.T) {
	t.Parallel()
	testenv.Need(t, python)
	succeeds(t, "", nil, python, "interrupted.py", start(t, "--data", ":memory:").url)
}
