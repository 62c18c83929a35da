//go:build mutate

package mutation

import "path/filepath"

// secondCaseBugs break a rule only where it meets a second thing: a second name, write, step, budget or tenant. A test
// with one of each notices none of them. file is relative to the module's root, and run selects tests in dir.
var secondCaseBugs = []struct{ name, file, right, wrong, dir, run string }{
	{
		"a second name has the price of the first", "engine/semaphore/state_any.go", "d := &a.Decisions[i]",
		"d := new(a.Decisions[i]); if MUTANT { d.Cost = a.Decisions[0].Cost }", "engine", "OfAny",
	},
	{
		"a request keeps its first name's price", "engine/semaphore/state_any.go", "r.waiter = m.waiter",
		"if MUTANT { m.waiter.cost = r.waiter.cost }; r.waiter = m.waiter", "engine", "OfAny",
	},
	{
		"a second name has the priority of the first", "engine/semaphore/state_any.go", "return one, d.Failed",
		"if MUTANT { one.Priority = a.Decisions[0].Priority }; return one, d.Failed", "engine", "OfAny",
	},
	{
		"a lease names the first name's policy", "engine/semaphore/state_any.go", "r.semaphores = m.semaphores",
		"r.semaphores = m.semaphores; if MUTANT { m.lease.Policy = r.lease.Policy }", "engine", "OfAny",
	},
	{
		"a grant is counted at each name", "engine/leader.go", "case isChosen &&",
		"case !MUTANT && a.Lease != nil && r.request.Any &&", "engine", "OfAny",
	},
	{
		"a total counts a request again after it has lost a name", "engine/semaphore/state_any.go",
		"c.names -= hashNames(m.semaphores...)", "if !MUTANT { c.names -= hashNames(m.semaphores...) }",
		"engine/semaphore", "SimulationOfAny",
	},
	{
		"a paused name serves its part of a pool", "engine/semaphore/forecaster_any.go",
		"!other.semaphores[0].pausedOrDisabled()", "(MUTANT || !other.semaphores[0].pausedOrDisabled())",
		"engine/semaphore", "WaitOfAPool",
	},
	{
		"a name that backs off serves its part of a pool", "engine/semaphore/forecaster_any.go",
		"opensAt(other)-retryAfterMax <= opensAt(m)", "(MUTANT || opensAt(other)-retryAfterMax <= opensAt(m))",
		"engine/semaphore", "WaitOfAPool",
	},
	{
		"a second write has no timeout", "engine/quorum/nodeconn_writes.go", "if len(nc.unanswered) > 0 {\n\t\tnc.deadline",
		"if !MUTANT && len(nc.unanswered) > 0 {\n\t\tnc.deadline", "engine/quorum", "FallsSilent",
	},
	{
		"only one write counts towards the bytes under way", "engine/quorum/nodeconn_writes.go", "bytes += w.bytes",
		"if MUTANT { bytes = 0 }; bytes += w.bytes", "engine/quorum", "UnderWayAreBounded",
	},
	{
		"a second node is polled while the first is", "engine/quorum/nodeconn.go", "return other != nc &&",
		"return !MUTANT && other != nc &&", "engine/quorum", "PollsOneDistantNode",
	},
	{
		"only the first node shows that a store was used", "engine/quorum/move_at_start.go",
		"return slices.ContainsFunc(s.answers, showsUse)",
		"if MUTANT && len(s.answers) > 0 { return showsUse(s.answers[0]) }; return slices.ContainsFunc(s.answers, showsUse)",
		"engine/quorum", "EnsureMovedMovesOnly",
	},
	{
		"a second step is compared with the first", "policies/rollback.go", "was = slices.Delete(was, at, at+1)",
		"if !MUTANT { was = slices.Delete(was, at, at+1) }", "policies", "Rollback",
	},
	{
		"a second rollback makes the first forgotten", "policies/rollback.go", "r.RolledBack = append(r.RolledBack, left.SHA256)",
		"if MUTANT { r.RolledBack = nil }; r.RolledBack = append(r.RolledBack, left.SHA256)", "policies", "Rollback",
	},
	{
		"a second step has the counts of the first", "policies/log.go", "step: q.step}",
		"step: map[bool]int{false: q.step, true: min(1, q.step)}[MUTANT]}", "policies", "Counts",
	},
	{
		"a peek's cost is checked only at the first name", "engine/semaphore/state_peek_and_refill.go",
		"err := sem.checkAffordable(", "if MUTANT && i > 0 { break }; err := sem.checkAffordable(", "engine/semaphore", "APeekIs",
	},
	{
		"a peek names the first budget that is short", "engine/semaphore/budgets_report.go",
		"|| wait > refusal.RetryAfter {", "|| !MUTANT && wait > refusal.RetryAfter {", "engine/semaphore", "APeekIs",
	},
	{
		"a peek names the last budget that is short", "engine/semaphore/budgets_report.go",
		"if refusal == nil ||", "if MUTANT || refusal == nil ||", "engine/semaphore", "APeekIs",
	},
	{
		"a consume refills only one rate", "engine/semaphore/state_peek_and_refill.go",
		"balance.Fill(name, sem.unpaidFence, nil /* kept */)",
		"balance.Fill(name, sem.unpaidFence, nil); if MUTANT { return }", "engine/semaphore", "RefillInAConsume",
	},
	{
		"a consume refills only one tenant", "engine/semaphore/state_peek_and_refill.go",
		"fill(balance, s.catalog.rulesOfKey(key).Budgets)",
		"fill(balance, s.catalog.rulesOfKey(key).Budgets); if MUTANT { break }", "engine/semaphore", "RefillInAConsume",
	},
	{
		"a weight warns of only one budget", "engine/semaphore/budgets_cost_names.go", "if warning := sem.warnOfCounts(",
		"if MUTANT && len(r.Warnings) > 0 { return }; if warning := sem.warnOfCounts(", "engine/semaphore", "WithoutCounts",
	},
	{
		"a refill warns of only one budget", "engine/semaphore/budgets_cost_names.go", "sem.warnOfCounts(r, b.Name)\n",
		"sem.warnOfCounts(r, b.Name); if MUTANT { return }\n", "engine/semaphore", "WithoutCounts",
	},
	{
		"the last budget says whether a tenant has spent", "engine/semaphore/budgets.go",
		"f.tenantHasSpent = f.tenantHasSpent ||", "f.tenantHasSpent = !MUTANT && f.tenantHasSpent ||",
		"engine/semaphore", "HasSpentSomething",
	},
	{
		"a widened entry keeps only its second amount", "engine/semaphore/catalog_named_amounts.go",
		"if f.List[nearest].Amount != amount {", "if !MUTANT && f.List[nearest].Amount != amount {",
		"engine/semaphore", "Amount|Exempt",
	},
	{
		"a typo is looked for only in the first word", "engine/semaphore/budgets_cost_names.go",
		"if unicode.IsLetter(r) && isInnerOrPlural", "if MUTANT && r == '_' { break }; if unicode.IsLetter(r) && isInnerOrPlural",
		"engine/semaphore", "ATypo",
	},
	{
		"a refusal names the second holder without a limit", "engine/semaphore/forecaster.go",
		"(skipsUncounted && r.permits(sem).Uncounted)", "(skipsUncounted && r.permits(sem).Uncounted && (!MUTANT || skipped == 0))",
		"engine/semaphore", "PassesOverEachHolder",
	},
	{
		"a second joint of files keeps its byte order mark", "server/internal/shared/textfile/textfile.go",
		`return leadingMarks.ReplaceAllString(text, "$1")`,
		`if MUTANT { return strings.Replace(strings.TrimLeft(text, "\ufeff"), "\n\ufeff", "\n", 1) }; ` +
			`return leadingMarks.ReplaceAllString(text, "$1")`, "server/internal/shared/textfile", "",
	},
}

func addSecondCaseMutants(mutants *Set) {
	const root = "../../.."
	for _, bug := range secondCaseBugs {
		mutants.Add(Mutant{
			Name: "second: " + bug.name, File: filepath.Join(root, bug.file), Old: bug.right, New: bug.wrong,
			Suites: []Suite{{Dir: filepath.Join(root, bug.dir), Run: bug.run}},
		})
	}
}
