//go:build mutate

package mutation

import "path/filepath"

// policyListBugs break "Several policies" in web/docs/policies.md. In file, the text wrong replaces the text right.
var policyListBugs = []struct{ name, file, right, wrong string }{
	{
		"a later step's costs replace all earlier ones", "chain.go", "a.Cost = overrideCosts(a.Cost, later.Cost)",
		"if MUTANT && later.Cost != nil { a.Cost = nil }; a.Cost = overrideCosts(a.Cost, later.Cost)",
	},
	{
		"the shorter TTL of two steps counts", "chain.go", "a.TTLMS = cmp.Or(later.TTLMS, a.TTLMS)",
		"if !MUTANT || a.TTLMS == 0 || later.TTLMS < a.TTLMS { a.TTLMS = cmp.Or(later.TTLMS, a.TTLMS) }",
	},
	{
		"a step without an opinion sets the weight", "chain.go", "if later.Decision == Allowed {",
		"if MUTANT || later.Decision == Allowed {",
	},
	{
		"the priority 0 replaces no earlier one", "chain.go", "a.Priority = cmp.Or(later.Priority, a.Priority)",
		"if p := later.Priority; p != nil && (!MUTANT || *p != 0 || a.Priority == nil) { a.Priority = p }",
	},
	{
		"the first reason counts", "chain.go", "a.Reason = cmp.Or(later.Reason, a.Reason)",
		`if !MUTANT || a.Reason == "" { a.Reason = cmp.Or(later.Reason, a.Reason) }`,
	},
	{
		"the last fault counts", "chain.go", "a.Fault = cmp.Or(a.Fault, later.Fault)",
		"if MUTANT && later.Fault != nil { a.Fault = nil }; a.Fault = cmp.Or(a.Fault, later.Fault)",
	},
	{
		"a step sees only the costs that the step before has set", "chain.go", "next.cost = overrideCosts(q.cost, a.Cost)",
		"next.cost = overrideCosts(q.cost, a.Cost); if MUTANT && a.Cost != nil { next.cost = a.Cost }",
	},
	{
		"a shadow is compared with the request's own priority", "chain.go",
		"next.priority = *cmp.Or(a.Priority, &q.priority)",
		"if !MUTANT { next.priority = *cmp.Or(a.Priority, &q.priority) }",
	},
	{
		"a shadow is compared with the request's own TTL", "chain.go", "return &next",
		"if MUTANT { next.ttl = q.ttl }; return &next",
	},
	{"a shadow stands in for each step of its name", "chain.go", "shadowIsDue = false", "shadowIsDue = MUTANT"},
	{"the last step's version is recorded", "chain.go", "if i == 0 {", "if MUTANT || i == 0 {"},
	{"a weight above the limit ends no list", "chain.go", "if a.Weight >", "if !MUTANT && a.Weight >"},
	{
		"a step loses its pin", "chain.go", "steps[i].Timeout = timeout",
		`steps[i].Timeout = timeout; if MUTANT { steps[i].Version = "" }`,
	},
	{
		"a step has the timeout of the first", "chain.go", "steps[i] = step.Binding",
		"steps[i] = step.Binding; if MUTANT && i > 0 { timeout = steps[0].Timeout }",
	},
	{
		"the last list's cost counts among semaphores", "cost.go", "all[budget] = max(all[budget], cost)",
		"if MUTANT { all[budget] = 0 }; all[budget] = max(all[budget], cost)",
	},
	{
		"a step changes the caller's costs", "cost.go", "maps.Copy(costs, requested)",
		"maps.Copy(costs, requested); if MUTANT && requested != nil { costs = requested }",
	},
}

// policyABIBugs break web/docs/policy-writing.md, in the same form.
var policyABIBugs = []struct{ name, file, right, wrong string }{
	{
		"utc_offset uses the request's time", "clock.go", "at := time.UnixMilli(int64(stack[2]))",
		"at := time.UnixMilli(int64(stack[2])); if MUTANT && c.phase == evaluating { at = time.UnixMilli(c.now) }",
	},
	{
		"utc_offset rounds to minutes", "clock.go", "stack[0] = i32(seconds)",
		"if MUTANT && seconds != unknownZone { seconds -= seconds % 60 }; stack[0] = i32(seconds)",
	},
	{
		"configure may not call utc_offset", "abi.go", "if c.phase < f.firstPhase {",
		`if c.phase < f.firstPhase || MUTANT && f.name == "utc_offset" && c.phase == configuring {`,
	},
	{
		"cost_get takes a cost of 0 for none", "cost.go", "q.cost[budget]; named {",
		"q.cost[budget]; named && (!MUTANT || cost != 0) {",
	},
	{"set_cost forgets the other budgets", "cost.go", "if c.effects.cost == nil {", "if MUTANT || c.effects.cost == nil {"},
	{
		"set_cost keeps 32 bits", "cost.go", "c.effects.cost[budget] = int64(stack[2])",
		"if MUTANT { stack[2] = uint64(int32(stack[2])) }; c.effects.cost[budget] = int64(stack[2])",
	},
	{
		"set_ttl_ms keeps 32 bits", "abi.go", "ms := int64(stack[0])",
		"ms := int64(stack[0]); if MUTANT { ms = int64(int32(ms)) }",
	},
	{
		"the first set_priority counts", "abi.go", "c.effects.priority = &priority",
		"if !MUTANT || c.effects.priority == nil { c.effects.priority = &priority }",
	},
	{
		"attrs_all needs a spare byte", "abi.go", "if size <= len(buffer) {",
		"if size < len(buffer) || !MUTANT && size == len(buffer) {",
	},
	{
		"available and waiting are swapped", "instance.go", "i.uses++",
		"i.uses++; if MUTANT { i.stack[2], i.stack[3] = i.stack[3], i.stack[2] }",
	},
}

// addPolicyListMutants runs only the models, to show that these judge without the help of examples.
func addPolicyListMutants(mutants *Set) {
	const dir = "../../../policies"
	lists := []Suite{{Dir: dir, Run: "RandomLists"}}
	for _, bug := range policyListBugs {
		file := filepath.Join(dir, bug.file)
		mutants.Add(Mutant{Name: "lists: " + bug.name, File: file, Old: bug.right, New: bug.wrong, Suites: lists})
	}
	abi := []Suite{{Dir: dir, Run: "RandomCallsOfTheABI"}}
	for _, bug := range policyABIBugs {
		file := filepath.Join(dir, bug.file)
		mutants.Add(Mutant{Name: "ABI: " + bug.name, File: file, Old: bug.right, New: bug.wrong, Suites: abi})
	}
}
