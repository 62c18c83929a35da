package policies

import (
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// sem is a semaphore of limit 10 with a policy.
func sem(policy, shadow string) engine.Semaphore {
	s := engine.Semaphore{Name: "db", Status: engine.Status{Available: 8, Waiting: 2}}
	s.Definition = engine.Definition{Limit: 10, TTLMax: time.Hour}
	if policy != "" {
		s.Definition.Policy = engine.Binding{Name: policy, Timeout: patient}
	}
	if shadow != "" {
		s.Definition.Shadow = engine.Binding{Name: shadow, Timeout: patient}
	}
	return s
}

// says is a policy that answers n and sets a priority and a TTL.
func says(n, priority, ttl int64) []byte {
	return policyOf(func(m *Builder) [][]byte {
		m.Data(0, "because")
		setReason, setPriority, setTTL := imported(m, hostModule, "set_reason"), imported(m, hostModule, "set_priority"), imported(m, hostModule, "set_ttl_ms")
		return [][]byte{Const32(0), Const32(7), Call(setReason), Const32(priority), Call(setPriority), Const64(ttl), Call(setTTL), Const64(n)}
	})
}

func TestARequestIsWeighedByThePoliciesOfItsSemaphores(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	put(t, h, "four", answers(4))
	put(t, h, "none", answers(0))
	put(t, h, "huge", answers(math.MaxInt64))
	put(t, h, "soon", says(2, 5, 20_000))
	put(t, h, "late", says(3, -7, 10_000))
	put(t, h, "no", says(-1, 0, 0))
	put(t, h, "available", policyOf(func(*Builder) [][]byte { return [][]byte{Local(0), Const64(100), Mul64, Local(2), Add64} }))
	for _, c := range []struct {
		policies []string
		allFree  bool
		want     string // weights, priority, TTL, or the kind of the error
	}{
		{[]string{"four"}, false, "[4] 1 1m0s four"},
		{[]string{"none"}, false, "[0] 1 1m0s none"},
		{[]string{"huge"}, false, "policy_failed "},
		{[]string{"", "soon"}, false, "[0 2] 5 20s soon"},
		{[]string{"late"}, false, "[3] -7 10s late"},
		{[]string{"soon", "late"}, false, "[2 3] 5 10s soon"},
		{[]string{"soon", "no"}, false, "denied_by_policy because"},
		{[]string{"available"}, false, "[308] 1 1m0s available"},
		{[]string{"available"}, true, "[808] 1 1m0s available"},
		{[]string{"unheard-of"}, false, "policy_unavailable "},
	} {
		a := engine.Acquire{AllFree: c.allFree, Priority: 1, TTL: time.Minute}
		var semaphores []engine.Semaphore
		for _, name := range c.policies {
			semaphores = append(semaphores, sem(name, ""))
			a.Wants = append(a.Wants, engine.Want{Semaphore: "db", Permits: 3})
		}
		weighed, err := h.Weigh(a, semaphores)
		var weights []int
		for _, w := range weighed.Wants {
			weights = append(weights, w.Weight)
		}
		got := fmt.Sprint(weights, weighed.Priority, weighed.TTL, " ", weighed.Policy.Name)
		if e, ok := errors.AsType[*engine.Error](err); ok {
			got = e.Kind + " " + e.Reason
		} else if !weighed.Weighed || len(weighed.Policy.SHA256) != 64 || a.Wants[0].Weight != 0 {
			t.Errorf("%v: got %+v from %+v; want it weighed, with a SHA-256, and the original without a weight",
				c.policies, weighed, a)
		}
		if got != c.want {
			t.Errorf("%v: %s, want %s; %v", c.policies, got, c.want, err)
		}
	}
	wrong := engine.Acquire{Wants: []engine.Want{{Permits: 1}}, Attributes: map[string]string{"permitd.client": "root"}}
	if _, err := h.Weigh(wrong, []engine.Semaphore{sem("four", "")}); !errors.Is(err, semaphore.ErrInvalid) {
		t.Errorf("got %v, want %v", err, semaphore.ErrInvalid)
	}
}

func TestTheBindingSaysWhatAFaultMeans(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	put(t, h, "p", moody())
	a := engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: askTrap}}}
	weigh := func(onFault string) error {
		s := sem("p", "")
		s.Definition.Policy.OnFault = onFault
		weighed, err := h.Weigh(a, []engine.Semaphore{s})
		if err == nil && (weighed.Wants[0].Weight != 0 || weighed.Wants[0].Note.Fault == "") {
			t.Errorf("on_fault %q: got %+v, want no weight and a note of the fault", onFault, weighed)
		}
		return err
	}
	for onFault, want := range map[string]error{"": ErrFailed, OnFaultDeny: ErrFailed, OnFaultUnavailable: ErrUnavailable, OnFaultAllow: nil} {
		if err := weigh(onFault); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", onFault, err, want)
		}
	}
	r := h.running("p", "")
	defer r.release()
	for range breakerTimeouts {
		r.suspects.blame(caller{semaphore: "db"}, 1).ended(time.Now().Add(time.Hour), true, false)
	}
	if err := weigh(""); !errors.Is(err, ErrUnavailable) {
		t.Errorf("with an open breaker, which closes by itself: got %v, want %v", err, ErrUnavailable)
	}
	if err := weigh(OnFaultAllow); err != nil {
		t.Errorf("allow_requested with an open breaker: got %v, want no error", err)
	}
}

func TestAShadowIsComparedAndChangesNothing(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	put(t, h, "four", answers(4))
	put(t, h, "no", answers(-1))
	put(t, h, "shadow", policyOf(func(*Builder) [][]byte { // denies 1, fails on 2, else 4
		return [][]byte{when(1, Const64(-1), Return), when(2, Unreachable), Const64(4)}
	}))
	differs := func() (n uint64) {
		for _, count := range h.Metrics()["shadow"].Differs {
			n += count
		}
		return n
	}
	for i, c := range []struct {
		policy  string
		permits int
		kind    string
	}{
		{"four", 1, WouldDeny},
		{"four", 2, WouldFail},
		{"no", 3, WouldAllow},
		{"", 3, OtherWeight},
		{"", 1, WouldDeny},
		{"four", 3, ""},
		{"no", 1, ""},
		{"", 4, ""},
	} {
		weighed, err := h.Weigh(engine.Acquire{Wants: []engine.Want{{Permits: c.permits}}}, []engine.Semaphore{sem(c.policy, "shadow")})
		if (err != nil) != (c.policy == "no") || err == nil && weighed.Policy.Name != c.policy {
			t.Errorf(`%+v: got %+v, %v; want the answer of the enforced policy, an error only from "no"`, c, weighed, err)
		}
		testenv.Await(t, fmt.Sprint("the shadow is counted for case ", i), func() (any, bool) {
			m := h.Metrics()["shadow"]
			return m, m.calls() == uint64(i+1) && (c.kind == "" || differs() == uint64(i+1))
		})
		if p, err := h.Get(t.Context(), "shadow"); err != nil || c.kind != "" && p.Differences[i].Kind != c.kind {
			t.Errorf("%+v: got the differences %+v, %v; want the kind %q at index %d", c, p.Differences, err, c.kind, i)
		}
	}
	if n := differs(); n != 5 {
		t.Errorf("got %d differences, want 5", n)
	}
	for range 2 * breakerTimeouts {
		h.askShadow(engine.Binding{Name: "shadow", Timeout: patient}, &request{requested: 2}, Answer{})
	}
	awaitShadows(t, h)
	if a := ask(h, engine.Binding{Name: "shadow"}, 3); a.Weight != 4 {
		t.Errorf("faults as a shadow keep others from being asked: got %v, want the weight 4", a)
	}
	for range 30 {
		h.decisions.add(&engine.Binding{Name: "shadow"}, h.policies["shadow"].Versions[0].SHA256, &request{}, &Answer{Decision: Allowed}, &Answer{Decision: Denied})
	}
	if p, err := h.Get(t.Context(), "shadow"); err != nil || len(p.Differences) != differencesMax {
		t.Errorf("got %d differences, %v; want %d", len(p.Differences), err, differencesMax)
	}
}

func (m Metrics) calls() (n uint64) {
	for _, count := range m.Calls {
		n += count
	}
	return n
}
