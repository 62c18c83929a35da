//go:build mutate

package mutation

import "path/filepath"

// addPolicyDeadlineMutants adds bugs that break the deadlines of a request, which are P1 in policies/doc.go.
func addPolicyDeadlineMutants(mutants *Set) {
	const dir = "../../../policies"
	suites := []Suite{{Dir: dir, Run: "ShareItsTimeForWaiting|(ACallEndsWith|AShadowOutlasts)TheTimeOfItsRequest"}}
	for _, bug := range []struct{ name, file, right, wrong string }{
		{
			"each semaphore restarts them", "weigh.go",
			"req := h.newRequest(", "if MUTANT { now = time.Now() }; req := h.newRequest(",
		},
		{
			"a fast policy fails after a slow one", "weigh.go",
			"return min(d, max(TimeoutMin,",
			"if MUTANT { d = min(d, requestRunMax-now.Sub(q.now)) }; return min(d, max(TimeoutMin,",
		},
		{"a shadow has them too", "shadow.go", "q.clientWaits = false", "q.clientWaits = MUTANT"},
	} {
		file := filepath.Join(dir, bug.file)
		mutants.Add(Mutant{Name: "deadlines: " + bug.name, File: file, Old: bug.right, New: bug.wrong, Suites: suites})
	}
}
