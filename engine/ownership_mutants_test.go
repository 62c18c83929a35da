//go:build modelcheck

package engine

import (
	"regexp"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/internal/mutation"
)

// This file shows that the model can fail. See ownership_test.go.

// ownershipMutants take out one part of the rule each. MUTANT is true while a mutant is switched on.
var ownershipMutants = []struct {
	name, file, old, new string
	// searchCase is the case whose search must fail.
	searchCase string
	// violation is a part of the expected failure.
	violation string
}{
	{
		name: "a displaced call attaches", file: "semaphore/state_lease.go",
		old:        "staleAttemptError()\n\t}\n\tif err := r.checkCall(ref.Call); err != nil {",
		new:        "staleAttemptError()\n\t}\n\tif err := r.checkCall(ref.Call); !MUTANT && err != nil {",
		searchCase: "library+rest", violation: "its attach takes the lease back",
	},
	{
		name: "a displaced call releases", file: "semaphore/state_lease_end.go",
		old:        "err != nil {\n\t\treturn Released{}, err\n\t}\n\ts.leases.noteCollected(r)",
		new:        "!MUTANT && err != nil {\n\t\treturn Released{}, err\n\t}\n\ts.leases.noteCollected(r)",
		searchCase: "library+library", violation: "its release ends the lease",
	},
	{
		name: "a displaced call acquires", file: "semaphore/state_retry.go",
		old:        "|| r.isDisplaced(a.Call)",
		new:        "|| !MUTANT && r.isDisplaced(a.Call)",
		searchCase: "library+rest", violation: "its acquire takes the lease back",
	},
	{
		name: "the next leader forgets the displaced calls", file: "semaphore/records_lease.go",
		old:        "record.DisplacedCalls = r.displacedCalls",
		new:        "if !MUTANT { record.DisplacedCalls = r.displacedCalls }",
		searchCase: "library+library", violation: "is displaced",
	},
	{
		name: "a resent acquire survives an attach", file: "semaphore/state_retry.go",
		old:        "case r.isFormerAcquire(a.ID) ",
		new:        "case r.isFormerAcquire(a.ID) && !(MUTANT && a.ID == r.latestAcquireID) ",
		searchCase: "raw_channel+rest+cut_off", violation: "gets the lease, although",
	},
	{
		name: "a resent acquire is compared by the number of its attempt", file: "semaphore/state_retry.go",
		old: "// The server or the client has sent the call again",
		new: "if MUTANT && a.ID == r.latestAcquireID && a.Call.Attempt == r.call.Attempt {\n" +
			"s.replayGrant(r, a); break }\n// The server or the client has sent the call again",
		searchCase: "raw_channel+rest+cut_off", violation: "gets the lease, although",
	},
	{
		name: "a cancel misses a call with a place", file: "semaphore/request_index_attempts.go",
		old:        "return ix.calls[key{qualifiedUser, id}]",
		new:        "if MUTANT { return nil }; return ix.calls[key{qualifiedUser, id}]",
		searchCase: "library_with_place", violation: "the lease stays taken",
	},
	{
		name: "a run that dies in its attach keeps its key", file: "request.go",
		old:        "if r.attach != nil &&",
		new:        "if !MUTANT && r.attach != nil &&",
		searchCase: "run+cut_off", violation: "no other run can take its key over",
	},
	{
		name: "a run that dies in its retry keeps its key", file: "semaphore/state_wait.go",
		old:        "case r.state == stateHeld && r.exclusiveKey.on",
		new:        "case !MUTANT && r.state == stateHeld && r.exclusiveKey.on",
		searchCase: "run", violation: "no other run can take its key over",
	},
	{
		name: "a run takes over a lease that another has paid for", file: "semaphore/state_retry.go",
		old:        "case r.mustStartAnew(s.now, a):",
		new:        "case !MUTANT && r.mustStartAnew(s.now, a):",
		searchCase: "run+run+cut_off+metered", violation: "and pays nothing",
	},
	{
		name: "a run's retry counts as another job", file: "semaphore/state_retry_exclusive_key.go",
		old:        "a.Call.ID != r.call.ID\n\tif !isOtherJob",
		new:        "(MUTANT || a.Call.ID != r.call.ID)\n\tif !isOtherJob",
		searchCase: "run+run+metered", violation: "pays again",
	},
	{
		name: "an attach is answered before the takeovers of its round", file: "leader.go",
		old:        "l.answerEvents(now, l.state.TakeEvents())",
		new:        "if !MUTANT { l.answerEvents(now, l.state.TakeEvents()) }",
		searchCase: "raw_channel+library+cut_off", violation: "the lease stays taken",
	},
}

// With -v, this test prints the history that each part of the rule prevents.
func TestModelOfOwnershipFailsWithoutARule(t *testing.T) {
	mutants := mutation.NewSet(t)
	for _, m := range ownershipMutants {
		suite := mutation.Suite{
			Dir:     ".",
			Tags:    "modelcheck",
			Run:     "^TestModelOfOwnership$/^" + regexp.QuoteMeta(m.searchCase) + "$",
			Timeout: 30 * time.Minute,
			Failure: "broken invariant: .*" + m.violation + `.*(\n {6,}\S.*)+`,
		}
		suites := []mutation.Suite{suite}
		mutants.Add(mutation.Mutant{Name: m.name, File: m.file, Old: m.old, New: m.new, Suites: suites})
	}
	mutants.Run()
}
