package conformance

// This file has the scenarios with cuts and restarts. Holders "work" by appending their slot and fence to a file, in
// which package judge then looks for two holders of one slot.

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/judge"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// workFiles are the files to which pages may write.
var workFiles sync.Map

func workFile(t *testing.T) string {
	file := testenv.TempFile(t, "")
	workFiles.Store(file, nil)
	return file
}

// judgeWork checks that so many holders have worked, and never beyond the limit.
func judgeWork(t *testing.T, file string, limit, holders int) {
	t.Helper()
	if got, err := judge.Check(file, limit); err != nil || got != holders {
		t.Errorf("the judge saw %d of %d holders work: %v", got, holders, err)
	}
}

// awaitWork waits for some more lines, among which one of a holder that should have stopped would show.
func awaitWork(t *testing.T, file string) {
	t.Helper()
	for range 5 {
		before := must(os.Stat(file)).Size()
		testenv.Await(t, fmt.Sprint("the record of work has more than ", before, " bytes"), func() (int64, bool) {
			size := must(os.Stat(file)).Size()
			return size, size > before
		})
	}
}

// successor waits for gpu on a healthy connection, and works as soon as it may.
func (p *permitd) successor(file string) *ask {
	a := inGo(p.t)
	a.connect("next", p.url, "")
	k := a.work("next", "gpu", client.Request{}, file)
	k.expect("waiting")
	return k
}

// Two jobs work and a third waits. After each fault, the oldest job releases, and the waiter takes its place.
func keepTheLimit(t *testing.T, a *actor) {
	testenv.Long(t)
	s, ca := startSecure(t)
	l := s.link(20 * time.Millisecond)
	file := workFile(t)
	jobs := 0
	next := func() *ask {
		jobs++
		name := fmt.Sprint(jobs)
		a.order(order{Do: "connect", Client: name, URL: l.url, Token: token, CA: ca})
		return a.work(name, "gpu", client.Request{Limit: 2, TTL: waitTimeout}, file)
	}
	older, newer := next(), next()
	older.expect("granted")
	newer.expect("granted")
	crash := func() {
		s.end(syscall.SIGKILL)
		s.start()
	}
	for _, fault := range []func(){l.reset, crash, l.reset} {
		waiter := next()
		s.await("gpu", 2, 1)
		fault()
		awaitWork(t, file)
		a.order(order{Do: "release", As: older.as})
		// Browsers delay connections after failed ones, so the confirmation may come too late.
		if e, ok := older.wait("released"); !ok && e.Is != "unconfirmed" {
			t.Fatalf("got %+v, want released or unconfirmed", e)
		}
		waiter.expect("granted")
		older, newer = newer, waiter
	}
	awaitWork(t, file)
	older.release()
	newer.release()
	s.await("gpu", 0, 0)
	judgeWork(t, file, 2, jobs)
}

func stopWhenCutOff(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(20 * time.Millisecond)
	file := workFile(t)
	a.connect("anna", l.url, "")
	k := a.work("anna", "gpu", client.Request{Limit: 1, TTL: 4 * time.Second}, file)
	k.expect("granted")
	next := s.successor(file)
	l.cut()
	next.expect("granted")
	awaitWork(t, file)
	k.isLostAs("expired")
	next.release()
	judgeWork(t, file, 1, 2)
}

// A lease is revoked while its holder is cut off. The holder hears of that when it is back, and is still stopping when
// the server restarts. The next holder must wait all that time.
func keepRevokedLease(t *testing.T, a *actor) {
	s := start(t, "--data", t.TempDir())
	l := s.link(0)
	file := workFile(t)
	a.connect("anna", l.url, "")
	k := a.ask(order{
		Do: "acquire", Client: "anna", Semaphore: "gpu", Request: request{Limit: 1, TTL: "600000ms"},
		Work: file, Linger: true,
	})
	id := s.idOf(k.expect("granted"))
	next := s.successor(file)
	l.cut()
	if _, err := s.Revoke(t.Context(), "gpu", id, "new deployment"); err != nil {
		t.Fatal(err)
	}
	l.restore()
	k.expect("stopping")
	awaitWork(t, file)
	s.end(syscall.SIGTERM)
	s.start()
	s.await("gpu", 1, 1)
	awaitWork(t, file)
	a.order(order{Do: "release", As: k.as})
	if e := k.expect("lost"); e.Reason != "revoked" || e.Detail != "new deployment" {
		t.Errorf("got %+v, want a loss with the reason revoked and the detail \"new deployment\"", e)
	}
	next.expect("granted")
	awaitWork(t, file)
	next.release()
	judgeWork(t, file, 1, 2)
}

// A new deployment supersedes an old one, which is slow to stop. The new request has no connection when its own wait of
// 3 s ends, and must still get the permit.
func awaitSuperseded(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	file := workFile(t)
	a.connect("old", s.url, "")
	a.connect("new", l.url, "")
	deploy := request{Limit: 1, TTL: "600000ms", Wait: "3000ms", Supersede: "main", SupersedeHolders: true}
	old := a.ask(order{Do: "acquire", Client: "old", Semaphore: "gpu", Request: deploy, Work: file, Linger: true})
	old.expect("granted")
	next := a.ask(order{Do: "acquire", Client: "new", Semaphore: "gpu", Request: deploy, Work: file})
	old.expect("stopping")
	next.expect("waiting")
	l.cut()
	next.expect("unreachable")
	a.request("new", "gpu", request{Wait: deploy.Wait}).expect("failed") // a wait that began later is over
	l.restore()
	next.expect("waiting")
	a.order(order{Do: "release", As: old.as})
	old.expect("lost")
	next.expect("granted")
	awaitWork(t, file)
	next.release()
	judgeWork(t, file, 1, 2)
}

// The second tab reconnects while the first may still take ten minutes to stop. Ben came earlier, and keeps his turn.
func resendOwnWait(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	a.connect("tab1", s.url, "")
	a.connect("ben", s.url, "")
	a.connect("tab2", l.url, "")
	edit := request{Limit: 1, TTL: "600000ms", Wait: "2000ms", Supersede: "edit", SupersedeHolders: true}
	tab1 := a.ask(order{
		Do: "acquire", Client: "tab1", Semaphore: "doc", Request: edit, Work: workFile(t), Linger: true,
	})
	tab1.expect("granted")
	ben := a.request("ben", "doc", request{TTL: edit.TTL})
	ben.expect("waiting")
	tab2 := a.request("tab2", "doc", edit)
	tab1.expect("stopping")
	tab2.expect("waiting")
	l.cut()
	tab2.expect("unreachable")
	l.restore()
	tab2.expect("waiting")

	a.order(order{Do: "release", As: tab1.as})

	tab1.expect("lost")
	ben.expect("granted")
	tab2.failsAs("no_permit")
	ben.release()
}

func recoverLostGrant(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	l := s.link(0)
	a.connect("anna", l.url, "")
	a.acquire("anna", "other", client.Request{Limit: 1}).expect("granted")
	l.dropAnswers.Store(true)
	k := a.acquire("anna", "gpu", client.Request{Limit: 1, TTL: time.Hour})
	s.await("gpu", 1, 0)
	l.cut()
	l.restore()
	k.expect("granted")
	k.release()
	s.await("gpu", 0, 0)
}

// The first grant is valid for 50 ms and arrives after 100 ms, as for a process that was suspended while it waited. The
// client must not use it. If the client asks again, it must use the second grant, which nobody else would release.
func discardStaleGrant(t *testing.T, a *actor) {
	for _, hangsUp := range []bool{true, false} {
		var grants atomic.Int64
		name := fmt.Sprint(hangsUp)
		a.connect(name, fakeServer(t, func(m message) message {
			if m["type"] != "acquire" {
				return message{"type": "released"}
			}
			n := grants.Add(1)
			grant := message{
				"type": "granted", "id": fmt.Sprint(n), "lease": fmt.Sprint(n, ".secret"), "fence": n, "holder": "anna",
				"ttl_ms": 600_000, "validity_ms": 500_000, "clock_ms": n * 1_000_000,
				"permits": []message{{"semaphore": "gpu", "requested": 1, "weight": 1, "slots": []int{0}}},
			}
			if n == 1 {
				grant["validity_ms"], grant["last"] = 50, hangsUp
				time.Sleep(100 * time.Millisecond)
			}
			return grant
		}), "")
		e, granted := a.acquire(name, "gpu", client.Request{}).wait("granted")
		if hangsUp && e.Fence != 2 {
			t.Errorf("the server hangs up: got %+v, want the second grant, with the fence 2", e)
		}
		if !hangsUp && (granted || e.Is == "silent") {
			t.Errorf("the server stays: got %+v, want the call to end without a grant", e)
		}
	}
}

func surviveShortOutage(t *testing.T, a *actor) {
	const ttl = 5 * time.Second
	l := start(t, "--data", ":memory:").link(0)
	a.connect("anna", l.url, "")
	k := a.acquire("anna", "gpu", client.Request{Limit: 1, TTL: ttl})
	k.expect("granted")
	before := l.accepted.Load()
	l.cut()
	testenv.Await(t, "two attempts have failed", func() (int64, bool) {
		attempts := l.accepted.Load() - before
		return attempts, attempts >= 2
	})
	l.restore()
	time.Sleep(ttl)
	k.release()
}

func failOver(t *testing.T, a *actor) {
	const ttl = 12 * time.Second
	s := start(t, "--data", ":memory:")
	next := s.link(0)
	var held []*ask
	for name, fault := range map[string]func(*link){"down": (*link).cut, "silent": (*link).silence} {
		l := s.link(0)
		a.connect(name, l.url+","+next.url, "")
		k := a.acquire(name, name, client.Request{Limit: 1, TTL: ttl})
		k.expect("granted")
		if l.accepted.Load() == 0 {
			t.Error("the first server was not tried first")
		}
		fault(l)
		held = append(held, k)
	}
	next.awaitSent(t, 2, "granted") // both leases are attached
	time.Sleep(ttl)                 // only renewals through the next server keep them so long
	for _, k := range held {
		k.release()
	}
}

func tryEveryServer(t *testing.T, a *actor) {
	urls := deadURL(t)
	for _, kind := range []string{"no_leader", "draining"} {
		urls += "," + fakeServer(t, func(message) message {
			return message{"type": "refused", "status": 503, "kind": kind}
		})
	}
	a.connect("anna", urls+","+start(t, "--data", ":memory:").url, "")
	a.acquire("anna", "gpu", client.Request{Limit: 1, Wait: client.NoWait}).expect("granted")
	a.connect("ben", urls, "")
	a.acquire("ben", "gpu", client.Request{Wait: client.NoWait}).expect("failed")
}

// The link goes silent. A release, a close and an acquire, each of its own client, must all end.
func boundSilence(t *testing.T, a *actor) {
	l := start(t, "--data", ":memory:").link(0)
	for _, name := range []string{"releases", "closes", "acquires"} {
		a.connect(name, l.url, "")
	}
	k := a.acquire("releases", "gpu", client.Request{Limit: 2, TTL: time.Hour})
	k.expect("granted")
	a.acquire("closes", "gpu", client.Request{TTL: time.Hour}).expect("granted")
	l.silence()
	late := a.acquire("acquires", "gpu", client.Request{Wait: client.NoWait})
	a.order(order{Do: "release", As: k.as})
	a.close("closes")
	k.expect("unconfirmed")
	late.expect("failed")
}
