package policies

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"regexp"
	"slices"
	"testing"
	"time"

	gocmp "github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// This file compares lists of policies with a model of "Several policies" in web/docs/policies.md. Each step runs a
// module that is assembled from a random script. The model reads the scripts, and calls no code of the host.

// script is what a module does with each request.
type script struct {
	// action is "none", "set", "times", "cost", "deny", FaultTrap or FaultBadResult. With "set" the weight is n, with
	// "times" it is n times the weight so far, and with "cost" it is the request's cost in the budget a.
	action string
	n      int64
	// The module sets the following fields before its action, unless they are zero.
	reason   string
	priority *int
	ttl      time.Duration
	cost     map[string]int64
}

var modelBudgets = []string{"a", "b", "c"}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// randomCosts returns costs for some of the budgets. The cost 0 differs from none, and the cost 1 does not.
func randomCosts(random *rand.Rand) map[string]int64 {
	costs := map[string]int64{}
	for _, budget := range modelBudgets {
		if random.IntN(3) == 0 {
			costs[budget] = random.Int64N(6)
		}
	}
	return costs
}

func randomScript(random *rand.Rand, number int) script {
	s := script{
		action:   pick(random, "none", "none", "none", "set", "times", "cost"),
		n:        1 + random.Int64N(4),
		reason:   pick(random, "", fmt.Sprint("reason ", number)),
		priority: pick(random, nil, nil, nil, new(0), new(5), new(-7)),
		ttl:      pick(random, 0, 0, 0, 5*time.Second, 20*time.Second, time.Minute),
		cost:     randomCosts(random),
	}
	switch number % 40 { // Each way to refuse is rare, so that long lists reach their end.
	case 0:
		s.action = "deny"
	case 1:
		s.action = FaultTrap
	case 2:
		s.action = FaultBadResult
	case 3:
		s.action, s.n = "set", semaphore.WeightMax+int64(number/40%2)
	case 4:
		s.cost["c"] = -1
	case 5:
		s.cost["c"] = 1<<53 + int64(number/40%2)
	}
	return s
}

// module assembles the script. Without a configuration it does nothing, and so passes the trial of an upload.
func (s script) module() []byte {
	return policyOf(func(m *Builder) [][]byte {
		call := func(name string) []byte { return Call(addImport(m, hostModule, name)) }
		end := 0
		text := func(value string) []byte {
			m.Data(end, value)
			end += len(value)
			return Cat(Const32(int64(end-len(value))), Const32(int64(len(value))))
		}
		code := [][]byte{text(""), call("config_get"), Extend, IfZero64, Const64(answerNone), Return, End}
		if s.reason != "" {
			code = append(code, text(s.reason), call("set_reason"))
		}
		if s.priority != nil {
			code = append(code, Const32(int64(*s.priority)), call("set_priority"))
		}
		if s.ttl != 0 {
			code = append(code, Const64(s.ttl.Milliseconds()), call("set_ttl_ms"))
		}
		for _, budget := range slices.Sorted(maps.Keys(s.cost)) {
			code = append(code, text(budget), Const64(s.cost[budget]), call("set_cost"))
		}
		return append(code, map[string][]byte{
			"none":         Const64(answerNone),
			"set":          Const64(s.n),
			"times":        Cat(Local(0), Const64(s.n), Mul64),
			"cost":         Cat(text("a"), call("cost_get")),
			"deny":         Const64(answerDeny),
			FaultTrap:      Unreachable,
			FaultBadResult: Const64(-2),
		}[s.action])
	})
}

// listModel has the stored policies, each with two versions.
type listModel struct {
	random *rand.Rand
	// versions has the SHA-256 of each version by the policy's name, the active version first.
	versions map[string][]string
	// scripts is keyed by the SHA-256.
	scripts map[string]script
}

// sumOf returns the version that a binding runs, or "" if there is no such policy.
func (m *listModel) sumOf(b engine.Binding) string {
	if m.versions[b.Name] == nil {
		return ""
	}
	return cmp.Or(b.Version, m.versions[b.Name][0])
}

// progress is what the steps of one list have set so far. A field is zero until a step sets it.
type progress struct {
	weight        int64
	cost          map[string]int64
	priority      *int
	ttl           time.Duration
	reason, fault string
	// refusal is the kind of the error that ends the list.
	refusal string
}

// merged returns the costs of earlier, with those of later in their place.
func merged(earlier, later map[string]int64) map[string]int64 {
	costs := map[string]int64{}
	maps.Copy(costs, earlier)
	maps.Copy(costs, later)
	return costs
}

// modelRequest is a request as one of its semaphores gets it.
type modelRequest struct {
	engine.Acquire
	permits   int64
	semaphore engine.Semaphore
	// ttlMax is the smallest among all semaphores of the request.
	ttlMax time.Duration
}

// costIn returns what the request costs in a budget after p.
func (q *modelRequest) costIn(p progress, budget string) int64 {
	return merged(map[string]int64{budget: 1}, merged(q.Cost, p.cost))[budget]
}

// apply returns p after one more step.
func (m *listModel) apply(q *modelRequest, p progress, step engine.Binding) progress {
	s, exists := m.scripts[m.sumOf(step)]
	if !exists {
		s.action = FaultNotLoaded
	}
	if slices.Contains(FaultKinds, s.action) {
		p.fault = cmp.Or(p.fault, s.action)
		switch {
		case step.OnFault == OnFaultAllow:
		case step.OnFault == OnFaultUnavailable || !exists:
			p.refusal = "policy_unavailable"
		default:
			p.refusal = "policy_failed"
		}
		return p
	}
	weights := map[string]int64{"set": s.n, "times": s.n * cmp.Or(p.weight, q.permits), "cost": q.costIn(p, "a")}
	p.weight = cmp.Or(weights[s.action], p.weight)
	p.cost = merged(p.cost, s.cost)
	p.priority = cmp.Or(s.priority, p.priority)
	p.ttl = cmp.Or(min(s.ttl, q.ttlMax), p.ttl)
	p.reason = cmp.Or(s.reason, p.reason)
	switch d := q.semaphore.Definition; {
	case s.action == "deny":
		p.refusal = "denied_by_policy"
		p.reason = s.reason
	case p.weight > 10_000 || s.cost["c"] < 0 || s.cost["c"] > 1<<53:
		p.refusal = "policy_failed"
	case p.weight > int64(d.Limit) && !d.ObserveOnly:
		p.refusal = "weight_exceeds_limit"
	}
	return p
}

// compare returns how the request would fare otherwise with the shadow in place of a step. before is the progress that
// the step got, and enforced is what the step made of it.
func (m *listModel) compare(q *modelRequest, before, enforced progress, shadowBinding engine.Binding) string {
	before.fault = ""
	shadow := m.apply(q, before, shadowBinding)
	ttl := cmp.Or(q.TTL, q.semaphore.Definition.TTL)
	costDiffers := func(budget string) bool { return q.costIn(shadow, budget) != q.costIn(enforced, budget) }
	switch {
	case shadow.fault != "":
		return "fail"
	case shadow.refusal != "" && enforced.refusal != "":
		return ""
	case shadow.refusal != "":
		return "deny"
	case enforced.refusal != "":
		return "allow"
	case cmp.Or(shadow.weight, q.permits) != cmp.Or(enforced.weight, q.permits):
		return "weight"
	case *cmp.Or(shadow.priority, &q.Priority) != *cmp.Or(enforced.priority, &q.Priority):
		return "priority"
	case cmp.Or(shadow.ttl, ttl) != cmp.Or(enforced.ttl, ttl):
		return "ttl"
	case slices.ContainsFunc(modelBudgets, costDiffers):
		return "cost"
	}
	return ""
}

// loggedCall is a call of a policy, as its decision log has it.
type loggedCall struct {
	Policy     string
	Question   Question
	Timeout    time.Duration
	Isolation  string
	Difference string
}

// listOutcome is all that can be seen of a request that was weighed.
type listOutcome struct {
	// Weighed is zero if the request was refused.
	Weighed engine.Acquire
	Refusal struct{ Kind, Semaphore, Policy, Reason string }
	// Steps has the enforced calls in their order, and Shadows the other calls by the semaphore's name.
	Steps   []loggedCall
	Shadows map[string][]loggedCall
}

// callOf returns the log entry for a binding that is asked after p. A policy that does not exist has no log.
func (m *listModel) callOf(q *modelRequest, p progress, b engine.Binding, difference string) []loggedCall {
	if m.sumOf(b) == "" {
		return nil
	}
	s := q.semaphore
	question := Question{
		Version: m.sumOf(b), Config: b.Config,
		Requested: int(cmp.Or(p.weight, q.permits)), Cost: merged(q.Cost, p.cost),
		Client: q.Holder.Principal, Holder: q.Holder.Name, RequestID: q.ID, Attributes: q.Attributes,
		Semaphore: s.Name, Limit: s.Definition.Limit, Available: &s.Status.Available, Waiting: s.Status.Waiting,
		TTLMaxMS: q.ttlMax.Milliseconds(), ObserveOnly: s.Definition.ObserveOnly,
	}
	return []loggedCall{{b.Name, question, b.Timeout, b.Isolation, difference}}
}

// fold returns the progress at the end of a list, and adds its calls and any refusal to want.
func (m *listModel) fold(q *modelRequest, steps []engine.Binding, want *listOutcome) (p progress) {
	shadow := q.semaphore.Definition.Shadow
	askShadow := func(before, enforced progress) {
		if calls := m.callOf(q, before, shadow, m.compare(q, before, enforced, shadow)); len(calls) > 0 {
			want.Shadows[q.semaphore.Name] = append(want.Shadows[q.semaphore.Name], calls...)
		}
	}
	shadowAt := slices.IndexFunc(steps, func(step engine.Binding) bool { return step.Name == shadow.Name })
	for i, step := range steps {
		want.Steps = append(want.Steps, m.callOf(q, p, step, "")...)
		next := m.apply(q, p, step)
		if i == shadowAt {
			askShadow(p, next)
		}
		p = next
		if p.refusal != "" {
			want.Refusal.Kind, want.Refusal.Semaphore, want.Refusal.Policy = p.refusal, q.semaphore.Name, step.Name
			if p.refusal == "denied_by_policy" {
				want.Refusal.Reason = p.reason
			}
			return p
		}
	}
	if shadowAt < 0 {
		askShadow(p, p)
	}
	return p
}

// listCase is a request, with a semaphore and the steps of its list for each of the request's Wants.
type listCase struct {
	acquire    engine.Acquire
	semaphores []engine.Semaphore
	lists      [][]engine.Binding
}

// weigh folds each list. Among the lists, the highest priority, the highest cost and the shortest TTL count.
func (m *listModel) weigh(c listCase) listOutcome {
	want := listOutcome{Shadows: map[string][]loggedCall{}}
	ttlMax := time.Hour
	for _, s := range c.semaphores {
		ttlMax = min(ttlMax, s.Definition.TTLMax)
	}
	weighed := c.acquire
	weighed.Weighed = true
	weighed.Policy = engine.Version{Name: c.lists[0][0].Name, SHA256: m.sumOf(c.lists[0][0])}
	weighed.Wants = nil
	var priorities []int
	var ttls []time.Duration
	costs := map[string]int64{}
	for i, w := range c.acquire.Wants {
		p := m.fold(&modelRequest{c.acquire, int64(w.Permits), c.semaphores[i], ttlMax}, c.lists[i], &want)
		if p.refusal != "" {
			return want
		}
		w.Weight = int(p.weight)
		w.Note = semaphore.PolicyNote{Reason: p.reason, Fault: p.fault}
		weighed.Wants = append(weighed.Wants, w)
		if p.priority != nil {
			priorities = append(priorities, *p.priority)
			weighed.Priority = slices.Max(priorities)
		}
		if p.ttl != 0 {
			ttls = append(ttls, p.ttl)
			weighed.TTL = slices.Min(ttls)
		}
		for budget, cost := range p.cost {
			costs[budget] = max(costs[budget], cost)
		}
	}
	weighed.Cost = merged(c.acquire.Cost, costs)
	want.Weighed = weighed
	return want
}

// modelPolicies is how many policies there are. A binding may also name the one after the last, which does not exist.
const modelPolicies = 40

func policyNumbered(number int) string { return fmt.Sprintf("step%02d", number) }

var policyInError = regexp.MustCompile(`step\d\d`)

func (m *listModel) randomBinding(name string) engine.Binding {
	b := engine.Binding{
		Name:      name,
		Config:    pick(m.random, "x", "y"),
		Timeout:   generousTimeout * time.Duration(1+m.random.IntN(3)),
		OnFault:   pick(m.random, "", OnFaultDeny, OnFaultUnavailable, OnFaultAllow, OnFaultAllow, OnFaultAllow),
		Isolation: pick(m.random, "", "", "", "", "", "", IsolationPooled, IsolationFresh),
	}
	if versions := m.versions[name]; versions != nil {
		b.Version = pick(m.random, "", "", versions[0], versions[1], versions[1])
	}
	return b
}

func (m *listModel) randomCase(t *testing.T) (c listCase) {
	random := m.random
	anyPolicy := func() string { return policyNumbered(random.IntN(modelPolicies + 1)) }
	c.acquire = engine.Acquire{
		ID: "id", Holder: engine.Holder{Name: "job", Principal: "ci"}, Attributes: map[string]string{"tier": "gold"},
		Priority: pick(random, 0, 5, 9), TTL: pick(random, 0, 5*time.Second, 9*time.Second), Cost: randomCosts(random),
	}
	for _, name := range []string{"db", "gpu"}[:1+random.IntN(2)] {
		var steps []engine.Binding
		for range pick(random, 2, 2, 3, 3, 4, 5, 6, StepsMax) {
			steps = append(steps, m.randomBinding(anyPolicy()))
		}
		if random.IntN(4) == 0 { // The list has one policy twice.
			steps[len(steps)-1] = m.randomBinding(steps[0].Name)
		}
		list, err := Chain(steps...)
		testenv.NoError(t, err)
		s := engine.Semaphore{Name: name, Status: engine.Status{Available: random.IntN(4), Waiting: random.IntN(9)}}
		s.Definition = engine.Definition{
			Limit: pick(random, 3, 4, 12, 50), ObserveOnly: random.IntN(4) == 0, Policy: list,
			TTL: 20 * time.Second, TTLMax: pick(random, 30*time.Second, time.Hour),
		}
		if random.IntN(4) > 0 {
			s.Definition.Shadow = m.randomBinding(pick(random, anyPolicy(), pick(random, steps...).Name))
		}
		c.acquire.Wants = append(c.acquire.Wants, engine.Want{Semaphore: name, Permits: 1 + random.IntN(3)})
		c.semaphores = append(c.semaphores, s)
		c.lists = append(c.lists, steps)
	}
	return c
}

// observe has the host weigh a request. It then reads and empties the decision log.
func observe(t *testing.T, h *Host, c listCase) listOutcome {
	got := listOutcome{Shadows: map[string][]loggedCall{}}
	weighed, err := h.Weigh(c.acquire, c.semaphores)
	if e, refused := errors.AsType[*engine.Error](err); refused {
		got.Refusal.Kind, got.Refusal.Semaphore, got.Refusal.Reason = e.Kind, e.Semaphore, e.Reason
		got.Refusal.Policy = policyInError.FindString(e.Detail)
	} else {
		testenv.NoError(t, err)
		got.Weighed = weighed
	}
	h.work.Wait() // Shadows are asked in the background.
	calls := map[int64]loggedCall{}
	for number := range modelPolicies {
		name := policyNumbered(number)
		for _, e := range h.decisions.read(name, LogFilter{}) {
			d := e.decision()
			d.Request.Time = time.Time{}
			call := loggedCall{name, d.Request, time.Duration(d.TimeoutMS) * time.Millisecond, d.Isolation, d.Difference}
			if d.Shadow {
				got.Shadows[d.Request.Semaphore] = append(got.Shadows[d.Request.Semaphore], call)
			} else {
				calls[d.ID] = call
			}
		}
		h.decisions.drop(name)
	}
	for _, id := range slices.Sorted(maps.Keys(calls)) {
		got.Steps = append(got.Steps, calls[id])
	}
	return got
}

func TestRandomListsDecideAsTheManualSays(t *testing.T) {
	t.Parallel()
	h, _ := newHost(t, Config{Engine: Interpreter})
	m := &listModel{random: rand.New(rand.NewPCG(1, 2)), versions: map[string][]string{}, scripts: map[string]script{}}
	for i, number := range m.random.Perm(2 * modelPolicies) {
		name, s := policyNumbered(i%modelPolicies), randomScript(m.random, number)
		sum := mustPut(t, h, name, s.module()).Versions[0].SHA256
		m.versions[name] = slices.Insert(m.versions[name], 0, sum)
		m.scripts[sum] = s
	}

	reached := map[string]int{}
	for number := range 1500 {
		c := m.randomCase(t)
		want := m.weigh(c)
		ownCosts := maps.Clone(c.acquire.Cost)

		got := observe(t, h, c)

		if !reflect.DeepEqual(want, got) { // Diff alone would take most of the test's time.
			diff := gocmp.Diff(want, got)
			for i, steps := range c.lists {
				for _, b := range append(steps, c.semaphores[i].Definition.Shadow) {
					t.Logf("%s: %s, on_fault %q: %+v", c.semaphores[i].Name, b.Name, b.OnFault, m.scripts[m.sumOf(b)])
				}
			}
			t.Fatalf("case %d, with the steps and the shadow of each semaphore as above (-want +got):\n%s", number, diff)
		}
		if !maps.Equal(c.acquire.Cost, ownCosts) {
			t.Fatalf("case %d: the caller's costs became %v, want them to stay %v", number, c.acquire.Cost, ownCosts)
		}
		reached[cmp.Or(want.Refusal.Kind, fmt.Sprint("allowed by ", len(c.lists)))]++
		for _, call := range want.Shadows["db"] {
			reached[call.Difference]++
		}
	}

	for _, outcome := range []string{
		"allowed by 1", "allowed by 2", "denied_by_policy", "policy_failed", "policy_unavailable", "weight_exceeds_limit",
		"", "fail", "deny", "allow", "weight", "priority", "ttl", "cost",
	} {
		if reached[outcome] < 10 {
			t.Errorf("only %d cases had the outcome or difference %q, want 10 or more", reached[outcome], outcome)
		}
	}
}
