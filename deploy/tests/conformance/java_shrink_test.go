package conformance

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

func TestAJavaLeaseGivesBackSomeOfItsPermits(t *testing.T) {
	t.Parallel()
	for name, scenario := range map[string]func(*testing.T, *actor){
		"the lowest slots stay, and the last release settles": shrinkAndSettle,
		"a lost answer frees nothing twice":                   shrinkWithLostAnswer,
		"the smallest keep is sent after a reconnect":         shrinkInOutage,
		"a refused keep is repeated, and ends nothing":        shrinkWhenRefused,
		"a lease of several semaphores stays whole":           refuseToShrinkSeveral,
	} {
		t.Run(name, func(t *testing.T) { scenario(t, inJava(t)) })
	}
}

// holdFourGPUs takes all permits of the semaphore gpu and all of its 100 tokens, over a faulty link.
func holdFourGPUs(t *testing.T, a *actor) (*permitd, *link, *ask) {
	const file = `semaphores: {gpu: {slots: [a, b, c, d], budgets: {tokens: {rate: 1/1h, burst: 100}}}}`
	s := start(t, "--data", ":memory:", "--declare", testenv.TempFile(t, []byte(file)))
	s.await("gpu", 0, 0)
	l := s.link(0)
	a.connect("anna", l.url, "")
	k := a.acquire("anna", "gpu", client.Request{Permits: client.AllFree, TTL: 5 * time.Minute, Cost: tokens(100)})
	k.expect("granted")
	return s, l, k
}

func (k *ask) shrink(count int) { k.actor.order(order{Do: "shrink", As: k.as, Count: count}) }

func (k *ask) hasShrunkTo(want string) {
	k.actor.t.Helper()
	e := k.expect("shrunk")
	if got := fmt.Sprint(e.Slots, e.SlotNames); got != want {
		k.actor.t.Errorf("got the slots %s, want %s", got, want)
	}
}

func (k *ask) cannotShrink(count int, want string) {
	k.actor.t.Helper()
	k.shrink(count)
	if got := k.expect("failed").Detail; !strings.Contains(got, want) {
		k.actor.t.Errorf("release(%d): got %q, want %q", count, got, want)
	}
}

func shrinkAndSettle(t *testing.T, a *actor) {
	s, _, k := holdFourGPUs(t, a)
	a.order(order{Do: "settle", As: k.as, Used: tokens(30)})
	k.shrink(1)
	k.hasShrunkTo("[0 1 2] [a b c]")
	k.cannotShrink(4, "the lease holds 3")
	k.cannotShrink(-1, "the lease holds 3")
	s.await("gpu", 3, 0)
	next := a.acquire("anna", "gpu", client.Request{Cost: tokens(70)})
	if got := next.expect("waiting").Cause; got != "budget" {
		t.Errorf("the next request waits for %q, want budget", got)
	}
	k.shrink(3)
	k.hasShrunkTo("[] []")
	next.expect("granted")
	s.await("gpu", 1, 0)
	k.cannotShrink(1, "the lease holds 0")
}

func shrinkWithLostAnswer(t *testing.T, a *actor) {
	s, l, k := holdFourGPUs(t, a)
	l.dropAnswers.Store(true)
	k.shrink(1)
	l.awaitSent(t, 1, "released")
	l.cut()
	l.restore()
	l.awaitSent(t, 2, "released")
	k.hasShrunkTo("[0 1 2] [a b c]")
	next := a.acquire("anna", "gpu", client.Request{Permits: client.AllFree, Cost: tokens(0)}).expect("granted")
	if !slices.Equal(next.Slots, []int{3}) {
		t.Errorf("got the free slots %v, want [3]", next.Slots)
	}
	k.release()
	s.await("gpu", 1, 0)
}

func shrinkInOutage(t *testing.T, a *actor) {
	s, l, k := holdFourGPUs(t, a)
	l.cut()
	k.shrink(1)
	k.shrink(2)
	k.expect("shrunk")
	k.hasShrunkTo("[0] [a]")
	s.await("gpu", 4, 0)
	l.restore()
	s.await("gpu", 1, 0)
	k.shrink(0) // The answer to the attach had four slots.
	k.hasShrunkTo("[0] [a]")
	k.release()
	s.await("gpu", 0, 0)
}

// grantOf is a lease of two permits of each semaphore.
func grantOf(semaphores ...string) message {
	var permits []message
	for _, name := range semaphores {
		permits = append(permits, message{"semaphore": name, "weight": 2, "slots": []int{0, 1}})
	}
	return message{
		"type": "granted", "id": "a", "lease": "a.b", "ttl_ms": 300_000, "validity_ms": 280_000, "permits": permits,
	}
}

func shrinkWhenRefused(t *testing.T, a *actor) {
	var keeps, releases atomic.Int64
	a.connect("anna", fakeServer(t, func(m message) message {
		switch {
		case m["type"] != "release":
			return grantOf("gpu")
		case m["keep"] == nil:
			releases.Add(1)
			return message{"type": "released", "state": "released"}
		case keeps.Add(1) == 1:
			return message{"type": "error", "status": 429, "kind": "too_many_requests"}
		}
		return message{"type": "released", "state": "held", "weight": 1}
	}), "")
	k := a.acquire("anna", "gpu", client.Request{})
	k.expect("granted")
	k.shrink(1)
	k.hasShrunkTo("[0] []")
	testenv.AwaitEqual(t, "the number of keeps", 2, keeps.Load)
	k.release()
	testenv.AwaitEqual(t, "the number of whole releases", 1, releases.Load)
}

func refuseToShrinkSeveral(t *testing.T, a *actor) {
	a.connect("anna", fakeServer(t, func(m message) message {
		if m["type"] == "release" {
			return message{"type": "released"}
		}
		return grantOf("gpu", "licence")
	}), "")
	k := a.acquire("anna", "gpu", client.Request{})
	k.expect("granted")
	k.cannotShrink(1, "several semaphores")
	k.release()
}
