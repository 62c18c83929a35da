//go:build mutate

package mutation

import (
	"path/filepath"
	"runtime"
	"testing"
)

// The mutants of the Go client are here, because nothing under server/ may import this package.
const clientDir = "../../../server/client"

// clientBugs break the rules of deploy/clients/PROTOCOL.md. In file, the text wrong replaces the text right.
var clientBugs = []struct{ name, file, right, wrong string }{
	{
		"a cancelled call keeps a grant that has just arrived", "waiting.go",
		"l.channel.cancelOrRelease(l)\n\t\t\treturn err",
		"if !MUTANT || len(l.answer) == 0 { l.channel.cancelOrRelease(l) }; return err",
	},
	{"an unused grant is only released", "channel.go", "if l.unused &&", "if !MUTANT && l.unused &&"},
	{"a lease that was used is undone", "lease.go", "l.unused = false", "l.unused = MUTANT"},
	{"a cancel lacks its key", "channel.go", "Key: l.request.Key}", "Key: map[bool]string{false: l.request.Key}[MUTANT]}"},
	{"an old server gets requests", "features.go", "if !slices.Contains(", "if !MUTANT && !slices.Contains("},
	{"an outage drops a cancel", "answers.go", "!p.isServerSpecific():", "(MUTANT || !p.isServerSpecific()):"},
	{
		"a pong extends a lease that is not attached", "answers.go",
		"if l.conn == ch.conn ||", "if MUTANT || l.conn == ch.conn ||",
	},
	{"a jump of the clock shortens no lease", "clock.go", "c.jumped = true", "c.jumped = !MUTANT"},
	{"the portable clock leaves out a suspend", "clock.go", "if wallStep >", "if !MUTANT && wallStep >"},
	{"a revocation keeps the validity", "answers.go", "l.trustedUntil = 0", "if !MUTANT { l.trustedUntil = 0 }"},
	{"an expired lease is not released", "state.go", "&& !l.renewalsEnded", "&& !MUTANT && !l.renewalsEnded"},
	{"a status of 500 ends a lease", "answers.go", "|| p.Status >=", "|| !MUTANT && p.Status >="},
	{
		"a message in the welcome's frame is dropped", "connection.go",
		"frame := bytes.NewBuffer(conn.afterWelcome)", "frame := bytes.NewBuffer(conn.afterWelcome); if MUTANT { frame.Reset() }",
	},
	{"messages share a frame without agreement", "connection.go", "if joins &&", "if (MUTANT || joins) &&"},
	{"a lease that has moved is settled", "state.go", "if l.lost != nil &&", "if !MUTANT && l.lost != nil &&"},
}

// TestMutants checks that the Go client's own tests notice each bug.
func TestMutants(t *testing.T) {
	suites := []Suite{{Dir: clientDir, Skip: "Simulation"}}
	mutants := NewSet(t)
	for _, bug := range clientBugs {
		file := filepath.Join(clientDir, bug.file)
		mutants.Add(Mutant{Name: bug.name, File: file, Old: bug.right, New: bug.wrong, Suites: suites})
	}
	if runtime.GOOS == "linux" {
		mutants.Add(Mutant{
			Name: "the clock of Linux leaves out a suspend", File: filepath.Join(clientDir, "clock_linux.go"),
			Old: "unix.CLOCK_BOOTTIME", New: "unix.CLOCK_MONOTONIC", Suites: suites,
		})
	}
	addPolicyListMutants(mutants)
	addPolicyDeadlineMutants(mutants)
	addOverlapMutants(mutants)
	addLostAnswerMutants(mutants)
	addPromiseMutants(mutants)
	addSecondCaseMutants(mutants)
	mutants.Run()
	runMoveFlagMutants(t)
}
