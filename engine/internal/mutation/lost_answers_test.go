//go:build mutate

package mutation

import "path/filepath"

// lostAnswerBugs make the Go client wrong about whether a failed change may have been applied. In file, the text wrong
// replaces the text right.
var lostAnswerBugs = []struct{ name, file, right, wrong string }{
	{
		"only a proxy's 504 warns", "rest.go",
		"case refused && p.Kind == KindUnexpected",
		"case refused && (!MUTANT || p.Status == 504) && p.Kind == KindUnexpected",
	},
	{
		"a proxy's 500 does not warn", "rest.go",
		"p.Status >= http.StatusInternalServerError:", "p.Status >= 500 && (!MUTANT || p.Status > 500):",
	},
	{"a proxy's error lacks the field", "rest.go", "p.MayBeApplied = true", "p.MayBeApplied = !MUTANT"},
	{
		"a proxy's error lacks the sentence", "rest.go",
		`p.Detail += "; " + httpx.ResendWarning`, `if !MUTANT { p.Detail += "; " + httpx.ResendWarning }`,
	},
	{
		"a broken connection does not warn", "rest.go",
		"case !refused && errors.Is(", "case !MUTANT && !refused && errors.Is(",
	},
	{"a failed dial warns", "rest.go", "case !connected.Load():", "case !MUTANT && !connected.Load():"},
	{
		"a validation warns", "rest.go",
		"case clienthooks.OnlyValidates(ctx):", "case !MUTANT && clienthooks.OnlyValidates(ctx):",
	},
	{"a dry run warns", "rest.go", "httpx.IsChange(method, path)", "(MUTANT || httpx.IsChange(method, path))"},
	{"a change goes on to the next server", "rest.go", "if !idempotent {", "if !MUTANT && !idempotent {"},
	{
		"a DELETE counts as safe to repeat", "rest.go",
		"method == http.MethodGet || byHolder", "method == http.MethodGet || byHolder || MUTANT && method == http.MethodDelete",
	},
}

func addLostAnswerMutants(mutants *Set) {
	suites := []Suite{{Dir: clientDir, Run: "MayHaveBeenApplied"}}
	for _, bug := range lostAnswerBugs {
		file := filepath.Join(clientDir, bug.file)
		mutants.Add(Mutant{Name: "lost answers: " + bug.name, File: file, Old: bug.right, New: bug.wrong, Suites: suites})
	}
}
