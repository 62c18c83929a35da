// Package conformance tests the clients of all languages against real servers: they behave alike.
//
// A scenario gives orders to an actor, which is a small program around one client library. For example,
// a.connect("anna", url, token) makes a client named anna, and a.acquire("anna", "gpu", ...) has it ask for a permit.
// That returns an ask, whose events the scenario awaits with expect("granted"). Meanwhile the scenario restarts the
// server, or breaks the link in between.
package conformance

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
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

// scenario is run once for each actor that has the abilities which it needs.
type scenario struct {
	name  string
	needs abilities
	run   func(*testing.T, *actor)
}

var commonScenarios = []scenario{
	{"wait in line", 0, waitInLine},
	{"hear their place among all tenants", library, hearPlaceAmongTenants},
	{"are told why a lease was lost", 0, areToldWhy},
	{"notice nothing when the server restarts", library | timed, noticeNoRestart},
	{"stop trusting a lease when the server is gone for too long", library | timed, stopTrusting},
	{
		"do not believe renewals that come late, nor the clock of an earlier cluster",
		library | timed, ignoreLateRenewals,
	},
	{"whose clock stood still learn that from a pong", library | timed, learnOfPauseFromPong},
	{"whose clock stood still ping when a grant shows that", library | timed, learnOfPauseFromGrant},
	{"whose clock stood still lose no lease by a grant after a long wait", library | timed, keepLeaseAtLateGrant},
	{"take all that is free without waiting", library, takeAllFree},
	{"take any one of several semaphores", library, takeAnyOne},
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
	{"poll for their turn", library, pollForTheirTurn},
	{"end the wait of a poll before its timeout", library, endAPollBeforeItsTimeout},
	{"name the holder in a refusal, but not in its text", library, nameTheHolder},
	{"tell an outage from a full semaphore at their timeout", timed, timeOut},
	{"keep what the server had said at their timeout", library | timed, keepWaitingAtTimeout},
	{"take no refusal for an outage", timed, refusalIsNoOutage},
	{"release on disconnect, but not when they move or the server restarts", timed, releaseOnDisconnect},
	{"notice a disconnect that directly follows a message", library, hangUpAfterAMessage},
	{"keep a short lease when a disconnect follows a message", library | timed, keepShortLeaseAfterHangUp},
	{"send no ping frames over a healthy connection", library | timed, sendNoPingFramesWhileHealthy},
	{"release at a close that follows a disconnect", library, closeAfterHangUp},
	{"try again over a new connection when the old one was dead", library, tryAfterDeadConnection},
	{"finish nested acquires of many tasks", library | cancels, nest},

	{"do not trust a lease because a server without it answers pings", library | timed, distrustUnattachedLease},
	{"release a long lease that they lost in an outage", library | timed, releaseLongLeaseLate},
	{"get their permit when one direction is cut", timed, surviveOneWayCut},

	{"accept the same spellings of a URL", 0, acceptSpellings},
	{"fail at once when a retry cannot help", native, failAtOnce},
	{"ask nothing of a server that is too old", library, refuseOldServer},
	{"use an upgraded server beside or after one that is too old", library, useUpgradedServer},
	{"fail only the call that is too large", library, failOversizedCall},
	{"take no odd input for an outage", library, surviveOddInput},
	{"take no odd duration for an outage when answers are slow", library, surviveOddDurations},
	{"keep secrets out of errors and logs", 0, keepSecrets},
	{"fail a call whose answer they cannot read", 0, failOnUnreadableAnswer},

	{"behind a proxy wait through its 404 during a restart", timed, outlastMissingRoute},
	{"behind a proxy take a deleted route for no outage", library | timed, giveUpDeletedRoute},
	{"behind a proxy take its refusal for no outage at their timeout", library | native | timed, timeOutWhileRejected},
	{"behind a proxy name a redirect, and send it no secret", native, nameRedirects},
	{"behind a proxy refuse headers that they cannot send", native, refuseBadHeaders},

	{"pay costs and get slot names", 0, payCosts},
	{"settle across a cut, and when closed", library, settle},
	{"ask for a backoff", library, backOff},
	{"fail to settle only after the program's own release", library, settleTooLate},
	{"ask for a backoff at a plain limit", library, backOffAtAPlainLimit},
	{"cannot lift a rate with a repeated key or an ignored cost", library, keepRate},
	{"consume, warn once, and settle a lease that was lost", library, consume},
	{"name a rate", 0, nameRate},
	{"consume at a rate that they name", library, consumeAtRate},
	{"peek at a list of rates and refill it", library, peekAndRefill},

	{"leave nothing taken when calls time out at a frozen server", library | timed, timeOutAtFrozenServer},
	{"cancel through another server what they were granted unheard", library | timed, cancelElsewhere},
	{"keep a lease when a stalled attempt arrives", timed, holdThroughStall},
	{"keep waiting when a stalled attempt arrives", timed, waitThroughStall},
	{"supersede nobody with a stalled call that they gave up", timed, giveUpDuringStall},
	{"do not count as waiting after their wait", timed, leaveNoPlace},
	{"wait for the holder of their key, and do not repeat its work", library | timed, waitForHolderOfKey},
	{"repeat the work that the holder of their key did not finish", library | timed, repeatUnfinishedWork},
	{"repeat the work after a plain release, and warn of that", native | library, repeatUnmarkedWork},
	{"take the key of a disconnected holder over, even without a wait", library | timed, takeOverAfterDisconnect},
	{"take a key over immediately if they ask for that", library, takeOverOnRequest},
	{"retry with the key of a call that has timed out", library | timed, retryWithSameKey},
	{"report a takeover that overtakes their release", library, reportTakeoverDuringRelease},
	{"report a takeover that they missed while cut off", library, stayDisplacedAfterReconnect},
	{"report no takeover that may be their own attempt", library, tellTakeoverFromOwnAttempt},
	{"tell that a grant is over a limit that is only observed", library, readOverLimit},
}

func TestAllClientsBehaveAlike(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	runScenarios(t, commonScenarios)
	forActors(t, native, " clients read the environment only without a URL", readEnvironment)
	forActors(t, native, " clients behind a proxy send its sign-in headers", sendHeaders)
	forActors(t, native, " clients use no proxy on loopback", skipProxy)
}

func runScenarios(t *testing.T, scenarios []scenario, env ...string) {
	for _, test := range scenarios {
		forActors(t, test.needs, " clients "+test.name, func(t *testing.T, begin starter) {
			a := begin(t, env...)
			test.run(t, a)
			if !t.Failed() {
				a.finish()
			}
		})
	}
}

// forActors runs a subtest for each actor with the needed abilities, on virtual time where that is possible.
func forActors(t *testing.T, needs abilities, name string, run func(*testing.T, starter)) {
	if *allRuntimes {
		forRuntimes(t, name, run)
	}
	for language, kind := range actors {
		if (kind.can|timed)&needs == needs && (language != firefoxActor || *allInFirefox) {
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

var (
	allRuntimes  = flag.Bool("runtimes", false, "run all scenarios in Bun and Deno, too")
	allInFirefox = flag.Bool("firefox", false, "run all scenarios in Firefox, too")
)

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
	file := testenv.TempFile(t, `semaphores: {game: {limit: 1, share_by: tenant}}`)
	s := start(t, "--data", ":memory:", "--declare", file)
	s.await("game", 0, 0)
	a.connect("anna", s.url, "")
	a.acquire("anna", "game", client.Request{}).expect("granted")
	for total, tenant := range []string{"acme", "beta", "gamma"} {
		attributes := map[string]string{"tenant": tenant}
		e := a.acquire("anna", "game", client.Request{Attributes: attributes}).expect("waiting")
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

// One client holds all three permits and waits for a fourth. After a restart of the server, it has its leases and its
// place.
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
	s.breaks("gpu", leases[1], "enough") // The client hears this only if it has attached the lease again.
	if e := held[1].expect("lost"); e.Reason != "broken" || e.Detail != "enough" {
		t.Errorf("got %+v, want a loss with the reason broken and the detail \"enough\"", e)
	}
	held[2].release()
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

// A laptop that wakes up reads what came while it slept. Here all renewals are as old as the grant. Later the address
// serves another cluster, whose clock is an hour further on.
func ignoreLateRenewals(t *testing.T, a *actor) {
	began := time.Now()
	var aheadMS atomic.Int64
	clockMS := func() int64 { return 1000 + aheadMS.Load() + time.Since(began).Milliseconds() }
	url := scriptedServer(t, func(p *peer) { p.serveLateRenewals(clockMS) })
	a.connect("anna", url, "")

	for range 2 {
		k := a.acquire("anna", "gpu", client.Request{TTL: 2 * time.Second})
		k.expect("granted")
		k.isLostAs("expired")
		aheadMS.Store(time.Hour.Milliseconds())
	}
}

// serveLateRenewals grants each acquire, and then sends ten renewals a second that all have the time of the grant.
func (p *peer) serveLateRenewals(clockMS func() int64) {
	requests := p.requests()
	var grantedAt int64
	p.welcome()
	for {
		select {
		case m := <-requests:
			switch m["type"] {
			case nil: // The client is gone.
				return
			case "ping":
				p.send(message{"type": "pong", "ref": m["ref"], "clock_ms": clockMS()})
			case "acquire":
				grantedAt = clockMS()
				p.send(message{
					"type": "granted", "ref": m["ref"], "lease": "a.b", "id": "a", "fence": 1, "holder": "anna",
					"clock_ms": grantedAt, "ttl_ms": 2000, "validity_ms": 1650,
					"permits": []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
				})
			}
		case <-time.After(100 * time.Millisecond):
			if grantedAt > 0 {
				p.send(message{"type": "renewed", "id": "a", "clock_ms": grantedAt, "validity_ms": 1650})
			}
		}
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

// Ben closes his client while he holds one permit and waits for another. His work is told to stop, and his permit
// becomes free.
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

// Each of many tasks takes a permit of jobs, and inside that a permit of db. The wait has a new deadline for each 1,000
// tasks.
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
	status := must(s.Semaphore(t.Context(), "db")).Status
	if status.GrantedTotal != int64(*tasks) || status.InUse != 0 {
		t.Errorf("got %d grants and %d permits in use, want %d and 0", status.GrantedTotal, status.InUse, *tasks)
	}
}

// Anna cancels ten requests in the queue, and Ben one that has reached no server. The server must keep no place for
// them.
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
	// A waiter is away for a moment while the server cancels it. This grant comes after the cancels, on the same
	// connection.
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
