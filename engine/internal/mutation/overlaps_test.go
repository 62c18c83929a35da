//go:build mutate

package mutation

import "path/filepath"

// overlapBug takes out a check with which code looks again after a wait. run selects the tests that must notice.
type overlapBug struct {
	name, file, run string
	edit
}

// edit replaces the text right by the text wrong.
type edit struct{ right, wrong string }

// off makes a condition false.
func off(condition string) edit { return edit{condition, "!MUTANT && " + condition} }

// skip leaves statements out.
func skip(statements string) edit { return edit{statements, "if !MUTANT { " + statements + " }"} }

// These select the subtests of the tests that compare overlapping calls with calls in turn.
const (
	twin   = "AsIfOneCameAfterTheOther/"
	rivals = "OfTwoLeaders/"
)

var operatorOverlapBugs = []overlapBug{
	{
		"a stale change is not retried", "changes.go", twin + "^a_template$",
		edit{"turn := &l[", "if MUTANT { return errRevMismatch }; turn := &l["},
	},
	{
		"a change is retried only once", "changes.go", "AChangeBeginsAgain",
		edit{"for range staleRetriesMax {", "for range staleRetriesMax { if MUTANT { return attempt() }"},
	},
	{"retries take no turns", "changes.go", "TakeTurns", skip("turn.Lock()\n\tdefer turn.Unlock()")},
	{"a PATCH ignores another revision", "changes.go", twin + "^a_deleted_trial$", off("present.Rev != before.Rev")},
	{
		"a PATCH ignores another definition", "changes.go", "APatchBuildsOn",
		off("present.Definition != seen"),
	},
	{
		"a stale PATCH is refused", "changes.go", twin + "^a_template_with_a_policy$",
		skip("err = cmp.Or(checkFresh(&present), err)"),
	},
	{
		"a policy may be deleted after its check", "changes.go", twin + "^an_unused_policy$",
		edit{
			"if added == nil {",
			"if MUTANT && added != nil && op.policies.CheckBinding(op.ctx, added[0]) == nil || added == nil {",
		},
	},
	{
		"a PUT ends a pause that has just begun", "semaphores.go", twin + "^a_name_of_a_template$",
		edit{"Definition.Paused != want.Paused", "Definition.Paused != want.Paused && (!MUTANT || want.Paused)"},
	},
	{
		"a PUT keeps a pause that has just ended", "semaphores.go", twin + "^a_name_of_a_paused_template$",
		edit{"return want, errStale", "if !MUTANT || !want.Paused { return want, errStale }"},
	},
	{"a PUT reports what it has read first", "semaphores.go", twin + "^a_semaphore$", skip("before = *present")},
	{
		"a PUT trusts the bindings that it has read", "semaphores.go", twin + "^a_semaphore_with_a_policy$",
		edit{"(&d, engine.Definition{},", "(&d, map[bool]engine.Definition{true: before.Definition}[MUTANT],"},
	},
	{"a pause creates a deleted template", "templates.go", twin + "^a_freeze$", off("present.Rev == 0 {")},
	{
		"a list of revisions is checked only once", "conditions.go", twin + "^conditions_of_a_semaphore$",
		edit{"{IfRev: rev, IfAbsent:", "{IfRev: map[bool]int64{false: rev}[MUTANT], IfAbsent:"},
	},
	{
		"an absence is checked only once", "conditions.go", twin + "^a_new_semaphore$",
		edit{"!exists}, nil", "!MUTANT && !exists}, nil"},
	},
	{
		"any revision means the one that was read", "conditions.go", twin + "^conditions_of_a_semaphore$",
		off("!mayCreate && noneMatch == nil"),
	},
	{
		"a policy's revision is checked only once", "policies.go", twin + "^an_unused_policy$",
		edit{"return policies.Change{By:", "if MUTANT { condition.IfRev = 0 }; return policies.Change{By:"},
	},
	{
		"a freeze replaces an inner template's reason", "freeze.go", twin + "^a_freeze$",
		off("!f.mustChange(&present.Definition)"),
	},
	{
		"a freeze undoes a template's change", "freeze.go", twin + "^a_freeze$",
		edit{"return pausing(", "if MUTANT && present.Rev > 0 { present = t }; return pausing("},
	},
	{
		"a freeze fails for a deleted inner template", "freeze.go", twin + "^a_freeze$",
		edit{
			"errors.Is(err, semaphore.ErrUnknownTemplate) &&",
			"!MUTANT && errors.Is(err, semaphore.ErrUnknownTemplate) &&",
		},
	},
	{
		"a freeze goes on without its template", "freeze.go", twin + "^a_freeze$",
		edit{"Template) && t.Pattern != f.pattern", "Template) && (MUTANT || t.Pattern != f.pattern)"},
	},
	{
		"a freeze claims another's change of a template", "freeze.go", twin + "^the_end_of_a_freeze$",
		off("change.before.Definition.Paused == f.paused"),
	},
	{
		"a freeze claims another's change of a semaphore", "freeze.go", twin + "^the_end_of_a_freeze$",
		edit{"|| before.Definition.Paused", "|| !MUTANT && before.Definition.Paused"},
	},
	{
		"a freeze fails for a deleted semaphore", "freeze.go", twin + "^a_freeze$",
		edit{"if errors.Is(err, semaphore.ErrUnknownSemaphore)", "if !MUTANT && errors.Is(err, semaphore.ErrUnknownSemaphore)"},
	},
	{
		"a freeze replaces a semaphore's reason", "freeze.go", twin + "^a_freeze$",
		edit{
			"f.reason, f.who.Name)",
			`f.reason, f.who.Name); if MUTANT { f.op.engine.Pause(f.op.ctx, sem.Name, f.paused, f.reason, engine.Condition{}, "") }`,
		},
	},
	{
		"a freeze lists the exceptions only once", "freeze.go", "AFreezeLooks",
		edit{
			"if found, err = f.op.exceptionsTo(f.pattern); err",
			"if !MUTANT { found, err = f.op.exceptionsTo(f.pattern) }; if err",
		},
	},
}

var policyOverlapBugs = []overlapBug{
	{"a binding is checked only once", "binding.go", twin + "^a_binding", off("h.changeCount.Load() != changes")},
	{
		"a refused binding is checked only once", "binding.go", "ARefusedBinding",
		edit{"h.changeMu.RLock()", "if MUTANT && err != nil { return err }; h.changeMu.RLock()"},
	},
	{
		"a binding is stored without the lock", "binding.go", twin + "^a_binding",
		edit{"err = store()", "if MUTANT { h.changeMu.RUnlock(); return store() }; err = store()"},
	},
	{
		"a binding misses an upload", "host.go", twin + "^a_binding",
		edit{"p.record = r\n\th.changeCount.Add(1)", "p.record = r; if !MUTANT { h.changeCount.Add(1) }"},
	},
	{"a binding misses a deletion", "host.go", twin + "^a_binding", skip("\t\th.changeCount.Add(1)")},
	{
		"an upload takes no lock", "registry.go", twin + "^an_upload_overtaken",
		edit{
			"h.changeMu.Lock()\n\tdefer h.changeMu.Unlock()\n\tversion :=",
			"if !MUTANT { h.changeMu.Lock(); defer h.changeMu.Unlock() }; version :=",
		},
	},
	{
		"an inactive upload takes no lock", "registry.go", twin + "^an_inactive_upload",
		edit{
			"h.changeMu.Lock()\n\tdefer h.changeMu.Unlock()\n\tp, err :=",
			"if !MUTANT { h.changeMu.Lock(); defer h.changeMu.Unlock() }; p, err :=",
		},
	},
	{
		"a deletion takes no lock", "registry.go", twin + "^a_deletion",
		edit{
			"h.changeMu.Lock()\n\tdefer h.changeMu.Unlock()\n\tuses, err :=",
			"if !MUTANT { h.changeMu.Lock(); defer h.changeMu.Unlock() }; uses, err :=",
		},
	},
	{
		"a new leader takes no lock", "host.go", twin + "^a_new_leadership",
		edit{
			"h.changeMu.Lock()\n\tdefer h.changeMu.Unlock()\n\trecords, err :=",
			"if !MUTANT { h.changeMu.Lock(); defer h.changeMu.Unlock() }; records, err :=",
		},
	},
	{"a rollback stores a deleted version", "registry.go", twin + "^a_rollback", off("err == nil && mustBeStored")},
	{
		"a deleted module counts as damaged", "registry.go", twin + "^a_download",
		edit{"cmp.Or(deleted, err)", "cmp.Or(map[bool]error{false: deleted}[MUTANT], err)"},
	},
	{
		"an inactive upload creates a deleted policy", "registry.go", rivals + "^an_inactive_upload",
		skip("c.IfRev = cmp.Or(c.IfRev, p.Rev)"),
	},
	{
		"an upload misses that its pieces are gone", "registry.go", rivals + "^an_upload_overtaken",
		off(`read(p.Key) == ""`),
	},
	{
		"a repeated upload misses another leader's", "registry.go", rivals + "^an_upload_overtaken",
		edit{
			"return nil, checkUnchanged(read, plan)",
			"if MUTANT { return nil, nil }; return nil, checkUnchanged(read, plan)",
		},
	},
	{
		"an upload misses another leader's", "registry.go", rivals + "^an_upload_overtaken",
		off("current.revision() != plan.before[name].revision()"),
	},
	{
		"an upload misses a change of the policy that makes room", "registry.go", "ThatWasToMakeRoom",
		edit{
			"for name := range plan.after {",
			`for name := range plan.after { if MUTANT && name == "p" && len(plan.after) > 1 { continue }`,
		},
	},
	{
		"a deletion misses another leader's upload", "registry.go", rivals + "^a_conditional_deletion",
		edit{
			"if bindings := uses[name];",
			"if r, _ := readRecords(ctx, s); MUTANT && c.check(r[name]) == nil { c = Change{} }; if bindings := uses[name];",
		},
	},
	{
		"a module that is in use again is removed", "registry.go", rivals + "^a_deletion",
		off("read(revKey) != policies[revKey]"),
	},
	{
		"a request waits only once", "host.go", "OfAnEarlierLeadership",
		edit{
			"case <-wait:",
			"case <-wait: if MUTANT && h.acquireLoadedRunner(name, version) == nil { return nil, ErrUnavailable }",
		},
	},
	{
		"a policy of an earlier leadership decides", "host.go", "OfAnEarlierLeadership",
		edit{"p == nil || !h.isReloaded()", "p == nil || !MUTANT && !h.isReloaded()"},
	},
	{"a request before Lead meets an old policy", "host.go", "BeforeLead", skip("h.leaderChanged = leaderChanged")},
	{
		"a policy is unknown until the store is read", "host.go", "OfAnEarlierLeadership",
		edit{"case !h.isReloaded():", "case !MUTANT && !h.isReloaded():"},
	},
	{
		"two new leaderships both end the wait", "host.go", twin + "^a_new_leadership",
		edit{"if !h.isReloaded() {", "if MUTANT || !h.isReloaded() {"},
	},
	{
		"a second new leadership strands the requests that wait", "host.go", "OfAnEarlierLeadership",
		edit{"if h.isReloaded() {", "if MUTANT || h.isReloaded() {"},
	},
	{
		"a replaced version gets a runner", "host.go", "DiscardsTheRunner",
		edit{"p.versions[sum] == l", "(MUTANT || p.versions[sum] == l)"},
	},
	{
		"a closed host installs an upload", "host.go", "OverlappingClose",
		edit{"if h.closed {\n\t\th.mu.Unlock()\n\t\trun", "if !MUTANT && h.closed {\n\t\th.mu.Unlock()\n\t\trun"},
	},
	{
		"a closed host loads a version", "host.go", "OverlappingClose",
		edit{
			"case h.closed:\n\t\treturn nil, engine.ErrClosed\n\tcase !",
			"case !MUTANT && h.closed:\n\t\treturn nil, engine.ErrClosed\n\tcase !",
		},
	},
	{
		"a closed host begins work", "host.go", "OverlappingClose",
		edit{"if h.closed {\n\t\treturn false", "if !MUTANT && h.closed {\n\t\treturn false"},
	},
	{"a call does not keep its runner", "host.go", "CallsUnderWay", skip("l.runner.refs.Add(1)")},
	{
		"a shadow counts for a deleted policy", "shadow.go", "CallsUnderWay",
		edit{`p != nil && kind != ""`, `(MUTANT || p != nil) && kind != ""`},
	},
	{
		"a call that has waited passes an open breaker", "runner.go", "ThoseThatWait",
		skip("suspect = r.suspects.find(who)"),
	},
	{
		"a late timeout keeps the breaker open", "breaker.go", "BeganBeforeTheBreaker",
		edit{"case b.openFor == 0:", "case MUTANT || b.openFor == 0:"},
	},
	{"background work does not keep its runner", "runner.go", "ItsBackgroundWork", skip("r.refs.Add(1)")},
	{
		"a late deadline fails the next call", "runner.go", "AfterItsLastAnswer",
		edit{"closedEarlier ||", "!MUTANT && closedEarlier ||"},
	},
	{
		"a deleted policy gets a runner", "host.go", "DiscardsTheRunner",
		edit{"unused := run\n", "unused := run; if MUTANT && h.policies[name] == nil { l.runner = run }\n"},
	},
	{
		"a failed load outlasts its leadership", "host.go", "IsLoadedAgain",
		edit{"p.versions[sum].err == nil", "(MUTANT || p.versions[sum].err == nil)"},
	},
	{
		"an upload misses a binding that is new since its warm-up", "registry.go", "ABindDoesNotWait",
		edit{"return plan, tryConfigs(", "if MUTANT { return plan, nil }; return plan, tryConfigs("},
	},
	{"removed code counts as a failure", "compile.go", "RemovalOfCode", off("errors.Is(err, errCodeRemoved)")},
	{
		"a module is compiled twice", "compile.go", "IsNotRepeated",
		edit{
			"defer func() { <-c.childSlot }()\n\tif c.has(sum)",
			"defer func() { <-c.childSlot }()\n\tif !MUTANT && c.has(sum)",
		},
	},
	{"removed code is loaded", "compile.go", "RemovalOfCode", off("!c.has(sum)")},
	{
		"code is removed during a compilation", "compile.go", "KeepsItsCode",
		edit{"default:\n\t\treturn nil", "default:\n\t\tif MUTANT { clear(c.compiled) }; return nil"},
	},
	{
		"code is removed during a load", "compile.go", "KeepsItsCode",
		edit{
			"c.loading.Lock()\n\tdefer c.loading.Unlock()\n\tentries",
			"if !MUTANT { c.loading.Lock(); defer c.loading.Unlock() }; entries",
		},
	},
	{
		"a cancelled upload is interpreted", "upload.go", "Cancellation",
		edit{"|| ctx.Err() != nil", "|| !MUTANT && ctx.Err() != nil"},
	},
}

func addOverlapMutants(mutants *Set) {
	add := func(dir string, bugs []overlapBug) {
		for _, bug := range bugs {
			mutants.Add(Mutant{
				Name: "overlaps: " + bug.name, File: filepath.Join(dir, bug.file), Old: bug.right, New: bug.wrong,
				Suites: []Suite{{Dir: dir, Run: bug.run}},
			})
		}
	}
	add("../../../server/internal/operator", operatorOverlapBugs)
	add("../../../policies", policyOverlapBugs)
	mutants.Add(Mutant{
		Name: "overlaps: a stream of events outlasts its token", File: "../../../server/internal/operator/events.go",
		Old: "if op.auth.StillReads(", New: "if !MUTANT && op.auth.StillReads(",
		Suites: []Suite{{Dir: "../../../server", Run: "AStreamSendsNoEventAfterItsTokenIsRemoved"}},
	})
}
