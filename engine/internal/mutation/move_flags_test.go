//go:build mutate

package mutation

import (
	"path/filepath"
	"testing"
)

const serveDir = "../../../server/command/internal/servecmd"

// moveFlagBugs wire the flags of a move wrongly, or break its retries. In file, the text wrong replaces the text right.
var moveFlagBugs = []struct{ name, file, right, wrong string }{
	{
		"the old prefix defaults to permitd", "move_in.go", "o.prefix = cmp.Or(o.prefix, to.prefix)",
		`if MUTANT { o.prefix = cmp.Or(o.prefix, "permitd") }; o.prefix = cmp.Or(o.prefix, to.prefix)`,
	},
	{
		"an old prefix hides the old nodes", "move_in.go", `case o.prefix != "" && len(o.redis) == 0:`,
		`case o.prefix != "" && (MUTANT || len(o.redis) == 0):`,
	},
	{
		"the new prefix defaults to permitd", "move.go", "o.toPrefix = cmp.Or(o.toPrefix, o.from.prefix)",
		"if !MUTANT { o.toPrefix = cmp.Or(o.toPrefix, o.from.prefix) }",
	},
	{
		"the label names the old prefix", "move_in.go", "move.Log = ",
		"if MUTANT { move.Note = prefixNote(s.from.prefix) }; move.Log = ",
	},
	{"serve forgets that the nodes are durable", "move_in.go", "Durable: s.durable", "Durable: !MUTANT && s.durable"},
	{"move forgets that the nodes are durable", "move.go", "Durable: o.from", "Durable: !MUTANT && o.from"},
	{
		"serve moves damaged records", "move_in.go", "oldName := ",
		"if MUTANT { move.Check = nil }; oldName := ",
	},
	{"a dry run moves", "move.go", "DryRun: o.dryRun", "DryRun: !MUTANT && o.dryRun"},
	{"the first refusal is final", "move_in.go", "case repeated &&", "case (MUTANT || repeated) &&"},
	{
		"two interruptions end the start", "move_in.go", "!errors.Is(err, quorum.ErrInterrupted):",
		"(MUTANT || !errors.Is(err, quorum.ErrInterrupted)):",
	},
}

// runMoveFlagMutants checks that the tests of package servecmd notice each bug.
func runMoveFlagMutants(t *testing.T) {
	mutants := NewSet(t)
	suites := []Suite{{Dir: serveDir, Run: "Move"}}
	for _, bug := range moveFlagBugs {
		file := filepath.Join(serveDir, bug.file)
		mutants.Add(Mutant{Name: "moves: " + bug.name, File: file, Old: bug.right, New: bug.wrong, Suites: suites})
	}
	mutants.Run()
}
