package policies

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// Nothing of one call of a policy may reach another. The modules are assembled from WebAssembly instructions, see
// modules_test.go: onTriggerTrap runs its code only if triggerTrap permits are requested. askWith asks the policy p,
// and semaphoreWith takes the names of a policy and a shadow.

// setCosts returns code that sets a cost for each of the budgets.
func setCosts(m *Builder, cost int64, budgets ...string) (code []byte) {
	set := addImport(m, hostModule, "set_cost")
	at := 1024
	for _, budget := range budgets {
		m.Data(at, budget)
		code = Cat(code, Const32(int64(at)), Const32(int64(len(budget))), Const64(cost), Call(set))
		at += len(budget)
	}
	return code
}

// A policy makes one request free and urgent, and prints half a line about it. The same instance then serves another
// client, for whom it sets nothing.
func TestNothingThatAPolicySetsOrPrintsReachesTheNextRequest(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", onTriggerTrap(func(m *Builder) []byte {
		const stdout, vectorAt, writtenAt = 1, 16, 32
		m.Data(vectorAt, "\x00\x00\x00\x00\x07\x00\x00\x00") // It names the 7 bytes of the reason, at address 0.
		write := addImport(m, wasiModule, "fd_write")
		return Cat(
			setEffects(m, 5, 20_000),
			setCosts(m, 0, "tokens"),
			Const32(stdout), Const32(vectorAt), Const32(1), Const32(writtenAt), Call(write), Drop,
		)
	}))

	first := askWith(h, &request{requested: triggerTrap, ttlMax: time.Hour})
	second := askWith(h, &request{requested: 1, ttlMax: time.Hour})

	if want := "allow 1 priority 5 ttl 20s cost tokens=0: because"; first.String() != want || len(first.Logs) != 1 {
		t.Errorf("the first request got %q and the log %v, want %q and one line", first, first.Logs, want)
	}
	if want := "allow 1"; second.String() != want || len(second.Logs) != 0 {
		t.Errorf("the second request got %q and the log %v, want %q and no log", second, second.Logs, want)
	}
}

// The host lists the keys once for a call. With the list of an earlier call, a policy would miss an attribute.
func TestEachRequestHasItsOwnListOfAttributes(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", policyOf(func(m *Builder) [][]byte { // It returns the size of the list.
		return [][]byte{Const32(0), Const32(0), Call(addImport(m, hostModule, "attrs_all")), Extend}
	}))

	without := askWith(h, &request{})
	with := askWith(h, &request{attributes: map[string]string{"tier": "gold"}})

	if got := with.Weight - without.Weight; got != 12 { // The two lengths take 4 bytes, and the two texts 8.
		t.Errorf("tier=gold adds %d bytes to the list, want 12", got)
	}
}

// Two semaphores share a policy and a configuration, and only one asks for fresh instances.
func TestAFreshCallDoesNotGetTheInstanceOfAPooledBinding(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", countingPolicy())
	for range 2 { // This instance would deny its next request.
		ask(h, engine.Binding{Name: "p"}, 1)
	}

	if a := ask(h, engine.Binding{Name: "p", Isolation: IsolationFresh}, 1); a.Decision != Allowed {
		t.Errorf("got %v, want the request allowed", a)
	}
}

// A policy is also its semaphore's shadow, as when a new configuration is tried. The shadow's faults must not cost the
// user slots, or open the breaker, for the calls that decide.
func TestAShadowsFaultIsNotHeldAgainstTheCallsThatDecide(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	mustPut(t, h, "p", faultInjectingPolicy())
	r := h.acquireLoadedRunner("p", "")
	defer r.release()

	_, err := weigh(t, h, semaphoreWith("", "p"), engine.Acquire{}, triggerTrap)

	testenv.NoError(t, err)
	for _, shadow := range []bool{false, true} {
		if got := r.suspects.find(caller{semaphore: "db", shadow: shadow}) != nil; got != shadow {
			t.Errorf("the caller with shadow=%t is a suspect: got %t, want %t", shadow, got, shadow)
		}
	}
}

// Two policies set a cost for one request, and the higher one counts. The log must still show what the first one said.
func TestTheCostOfASecondPolicyDoesNotChangeTheAnswerOfTheFirst(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	for name, cost := range map[string]int64{"low": 1, "high": 9} {
		mustPut(t, h, name, onTriggerTrap(func(m *Builder) []byte { return setCosts(m, cost, "tokens") }))
	}
	acquire := engine.Acquire{Wants: []engine.Want{{Permits: triggerTrap}, {Permits: triggerTrap}}}

	_, err := h.Weigh(acquire, []engine.Semaphore{semaphoreWith("low", ""), semaphoreWith("high", "")})

	testenv.NoError(t, err)
	if got := decisions(t, h, "low", LogFilter{})[0].Answer.Cost["tokens"]; got != 1 {
		t.Errorf("got the logged cost %d, want 1", got)
	}
}
