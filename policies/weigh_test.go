package policies

import (
	"errors"
	"math"
	"reflect"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// Weigh asks the policies of a request's semaphores, and returns the request with their weights, priority and TTL.
// constantPolicy(n) answers with the weight n. faultInjectingPolicy crashes if triggerTrap permits are requested.

// semaphoreWith returns a semaphore with 8 of 10 permits available, and with a policy and a shadow unless they are "".
func semaphoreWith(policy, shadow string) engine.Semaphore {
	s := engine.Semaphore{Name: "db", Status: engine.Status{Available: 8, Waiting: 2}}
	s.Definition = engine.Definition{Limit: 10, TTLMax: time.Hour}
	if policy != "" {
		s.Definition.Policy = engine.Binding{Name: policy, Timeout: generousTimeout}
	}
	if shadow != "" {
		s.Definition.Shadow = engine.Binding{Name: shadow, Timeout: generousTimeout}
	}
	return s
}

// policyWithEffects returns a policy that sets a priority, a TTL and the reason "because", and answers n.
func policyWithEffects(n, priority, ttlMS int64) []byte {
	return policyOf(func(m *Builder) [][]byte { return [][]byte{setEffects(m, priority, ttlMS), Const64(n)} })
}

// A request with the priority 1 and a TTL of a minute asks for 3 permits of one or two semaphores. The first table has
// the policies that let it through, and the second has those that refuse it.
func TestARequestIsWeighedByThePoliciesOfItsSemaphores(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	mustPut(t, h, "four", constantPolicy(4))
	mustPut(t, h, "none", constantPolicy(answerNone))
	mustPut(t, h, "huge", constantPolicy(math.MaxInt64))
	mustPut(t, h, "soon", policyWithEffects(2, 5, 20_000))
	mustPut(t, h, "late", policyWithEffects(3, -7, 10_000))
	mustPut(t, h, "no", policyWithEffects(answerDeny, 0, 0))
	mustPut(t, h, "echo", policyOf(func(*Builder) [][]byte { // It returns 100 * requested + available.
		return [][]byte{Local(0), Const64(100), Mul64, Local(2), Add64}
	}))
	// requestFor returns a request for 3 permits of one semaphore for each policy, and these semaphores.
	requestFor := func(policies []string) (engine.Acquire, []engine.Semaphore) {
		acquire := engine.Acquire{Priority: 1, TTL: time.Minute}
		var semaphores []engine.Semaphore
		for _, name := range policies {
			semaphores = append(semaphores, semaphoreWith(name, ""))
			acquire.Wants = append(acquire.Wants, engine.Want{Semaphore: "db", Permits: 3})
		}
		return acquire, semaphores
	}

	type outcome struct {
		weights  []int // 0 leaves the requested permits
		priority int
		ttl      time.Duration
		policy   string
	}
	for _, c := range []struct {
		name     string
		policies []string
		allFree  bool
		want     outcome
	}{
		{
			name:     "a weight",
			policies: []string{"four"},
			want:     outcome{weights: []int{4}, priority: 1, ttl: time.Minute, policy: "four"},
		},
		{
			name:     "no opinion",
			policies: []string{"none"},
			want:     outcome{weights: []int{0}, priority: 1, ttl: time.Minute, policy: "none"},
		},
		{
			name:     "only the second semaphore has a policy",
			policies: []string{"", "soon"},
			want:     outcome{weights: []int{0, 2}, priority: 5, ttl: 20 * time.Second, policy: "soon"},
		},
		{
			name:     "a policy lowers the priority",
			policies: []string{"late"},
			want:     outcome{weights: []int{3}, priority: -7, ttl: 10 * time.Second, policy: "late"},
		},
		{
			name:     "the highest priority and the shortest TTL count",
			policies: []string{"soon", "late"},
			want:     outcome{weights: []int{2, 3}, priority: 5, ttl: 10 * time.Second, policy: "soon"},
		},
		{
			name:     "the policy sees the requested and the available permits",
			policies: []string{"echo"},
			want:     outcome{weights: []int{308}, priority: 1, ttl: time.Minute, policy: "echo"},
		},
		{
			name:     "a request for all free permits asks for the available ones",
			policies: []string{"echo"},
			allFree:  true,
			want:     outcome{weights: []int{808}, priority: 1, ttl: time.Minute, policy: "echo"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			acquire, semaphores := requestFor(c.policies)
			acquire.AllFree = c.allFree

			weighed, err := h.Weigh(acquire, semaphores)
			if err != nil {
				t.Fatal(err)
			}

			got := outcome{priority: weighed.Priority, ttl: weighed.TTL, policy: weighed.Policy.Name}
			for _, w := range weighed.Wants {
				got.weights = append(got.weights, w.Weight)
			}
			if !reflect.DeepEqual(got, c.want) {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
			if !weighed.Weighed || len(weighed.Policy.SHA256) != 64 {
				t.Errorf("got Weighed %v and the SHA-256 %q, want true and 64 digits",
					weighed.Weighed, weighed.Policy.SHA256)
			}
			if weight := acquire.Wants[0].Weight; weight != 0 {
				t.Errorf("the original request has the weight %d, want it unchanged", weight)
			}
		})
	}

	for _, c := range []struct {
		name                 string
		policies             []string
		wantKind, wantReason string
	}{
		{name: "a weight out of range", policies: []string{"huge"}, wantKind: "policy_failed"},
		{name: "a denial", policies: []string{"soon", "no"}, wantKind: "denied_by_policy", wantReason: "because"},
		{name: "an unknown policy", policies: []string{"unheard-of"}, wantKind: "policy_unavailable"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := h.Weigh(requestFor(c.policies))

			got := mustBeError[*engine.Error](t, err)
			if got.Kind != c.wantKind || got.Reason != c.wantReason {
				t.Errorf("got %s with the reason %q, want %s with %q", got.Kind, got.Reason, c.wantKind, c.wantReason)
			}
		})
	}

	t.Run("a reserved attribute", func(t *testing.T) {
		acquire, semaphores := requestFor([]string{"four"})
		acquire.Attributes = map[string]string{"permitd.client": "root"}

		_, err := h.Weigh(acquire, semaphores)

		if !errors.Is(err, semaphore.ErrInvalid) {
			t.Errorf("got %v, want %v", err, semaphore.ErrInvalid)
		}
	})
}

func TestTheBindingSaysWhatAFaultMeans(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	mustPut(t, h, "p", faultInjectingPolicy())
	a := engine.Acquire{Wants: []engine.Want{{Semaphore: "db", Permits: triggerTrap}}}
	// weigh has the policy trap under an on_fault, and checks the request if it is let through.
	weigh := func(onFault string) error {
		s := semaphoreWith("p", "")
		s.Definition.Policy.OnFault = onFault
		weighed, err := h.Weigh(a, []engine.Semaphore{s})
		if err != nil {
			return err
		}
		if weighed.Wants[0].Weight != 0 || weighed.Wants[0].Note.Fault == "" {
			t.Errorf("on_fault %q: got %+v, want no weight and a note of the fault", onFault, weighed)
		}
		return nil
	}
	for onFault, want := range map[string]error{
		"":                 ErrFailed,
		OnFaultDeny:        ErrFailed,
		OnFaultUnavailable: ErrUnavailable,
		OnFaultAllow:       nil,
	} {
		if err := weigh(onFault); !errors.Is(err, want) {
			t.Errorf("on_fault %q: got %v, want %v", onFault, err, want)
		}
	}

	// Timeouts that are dated an hour ahead keep the breaker open for the rest of the test.
	r := h.acquireLoadedRunner("p", "")
	defer r.release()
	for range breakerTimeouts {
		s := r.suspects.recordFault(caller{semaphore: "db"}, 1)
		s.recordResult(time.Now().Add(time.Hour), timedOut, ordinaryCall)
	}
	if err := weigh(""); !errors.Is(err, ErrUnavailable) {
		t.Errorf("with an open breaker, which closes by itself: got %v, want %v", err, ErrUnavailable)
	}
	if err := weigh(OnFaultAllow); err != nil {
		t.Errorf("allow_requested with an open breaker: got %v, want no error", err)
	}
}

// A shadow is asked beside the semaphore's policy. Only the policy decides, and the host records how the two differ.
func TestAShadowIsComparedAndChangesNothing(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{})
	mustPut(t, h, "four", constantPolicy(4))
	mustPut(t, h, "no", constantPolicy(-1))
	mustPut(t, h, "shadow", policyOf(func(*Builder) [][]byte { // It denies 1 permit, traps on 2, and else returns 4.
		return [][]byte{ifRequested(1, Const64(-1), Return), ifRequested(2, Unreachable), Const64(4)}
	}))
	countDifferences := func() (n uint64) {
		for _, count := range h.Metrics()["shadow"].Differs {
			n += count
		}
		return n
	}
	// The cases with a difference come first, so the index of a case is also that of its difference.
	for i, c := range []struct {
		name           string
		policy         string
		permits        int
		wantErr        error
		wantDifference string
	}{
		{name: "the shadow denies", policy: "four", permits: 1, wantDifference: WouldDeny},
		{name: "the shadow traps", policy: "four", permits: 2, wantDifference: WouldFail},
		{name: "only the policy denies", policy: "no", permits: 3, wantErr: ErrDenied, wantDifference: WouldAllow},
		{name: "no policy, and another weight", permits: 3, wantDifference: OtherWeight},
		{name: "no policy, and the shadow denies", permits: 1, wantDifference: WouldDeny},
		{name: "both give the same weight", policy: "four", permits: 3},
		{name: "both deny", policy: "no", permits: 1, wantErr: ErrDenied},
		{name: "no policy, and the requested weight", permits: 4},
	} {
		acquire := engine.Acquire{Wants: []engine.Want{{Permits: c.permits}}}

		weighed, err := h.Weigh(acquire, []engine.Semaphore{semaphoreWith(c.policy, "shadow")})

		if !errors.Is(err, c.wantErr) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.wantErr)
		}
		if err == nil && weighed.Policy.Name != c.policy {
			t.Errorf("%s: weighed by the policy %q, want %q", c.name, weighed.Policy.Name, c.policy)
		}
		testenv.Await(t, c.name+": the shadow's call is counted", func() (any, bool) {
			m := h.Metrics()["shadow"]
			return m, m.calls() == uint64(i+1) && (c.wantDifference == "" || countDifferences() == uint64(i+1))
		})
		p, err := h.Get(t.Context(), "shadow")
		if err != nil {
			t.Fatal(err)
		}
		if c.wantDifference != "" && p.Differences[i].Kind != c.wantDifference {
			t.Errorf("%s: got the difference %q, want %q", c.name, p.Differences[i].Kind, c.wantDifference)
		}
	}
	if n := countDifferences(); n != 5 {
		t.Errorf("got %d differences, want 5", n)
	}

	// Faults as a shadow do not affect the requests that the same policy decides.
	for range 2 * breakerTimeouts {
		h.askShadow(engine.Binding{Name: "shadow", Timeout: generousTimeout}, &request{requested: 2}, Answer{})
	}
	awaitShadows(t, h)
	if a := ask(h, engine.Binding{Name: "shadow"}, 3); a.Weight != 4 {
		t.Errorf("after faults as a shadow: got %v, want the weight 4", a)
	}

	// Only the last differencesMax differences are listed.
	sum := h.policies["shadow"].Versions[0].SHA256
	for range 30 {
		shadow, enforced := &Answer{Decision: Allowed}, &Answer{Decision: Denied}
		h.decisions.add(&engine.Binding{Name: "shadow"}, sum, &request{}, shadow, enforced)
	}
	if p, err := h.Get(t.Context(), "shadow"); err != nil || len(p.Differences) != differencesMax {
		t.Errorf("got %d differences, %v; want %d", len(p.Differences), err, differencesMax)
	}
}

// calls returns the number of calls, whatever their decision.
func (m Metrics) calls() (n uint64) {
	for _, count := range m.Calls {
		n += count
	}
	return n
}
