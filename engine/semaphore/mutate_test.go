//go:build mutate

package semaphore

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// bookkeeping has the methods of the table in serve.go, and those with which a balance marks its record, by the directory of their package.
var bookkeeping = map[string][]string{
	".": {
		"markPending", "markAllPending", "updateReservations", "reviseReservations", "updateCandidate", "updateBundle", "updateShareCandidates",
		"wakeSparing", "chooseShareOrder", "change", "changeUsage", "changeSemaphore", "Redefine",
		"balanceChanged", "endPromotion", "keepPromotion", "expirePromotions", "reserveForPromoted", "requeue",
		"addTopUpKey", "trimTopUpKeys", "dropTopUpKey", "dropAllTopUpKeys",
		"startCauseChecks", "checkDueCauses",
	},
	"../internal/budget": {"markChanged", "OnChange", "keep", "queueRecord"},
}

// planted are further mutants, in any package of the module. Paths begin in this directory. In the new text, MUTANT is true while the mutant is switched on.
var planted = []struct {
	name, file, old, new string
	suites               []suite
}{
	{
		"the backoff of an idle name is not loaded", "../internal/budget/ledger.go",
		"b.backoffUntil = record.BackoffUntil", "if !MUTANT { b.backoffUntil = record.BackoffUntil }", suitesOfTheRules,
	},
	{
		"a grant out of turn advances the virtual time", "share_tags.go",
		"if !outOfTurn {", "if MUTANT || !outOfTurn {", suitesOfPromotions,
	},
	{
		"a promoted request is told to wait for other shares' holders", "estimate.go",
		"if r.promoted() &&", "if !MUTANT && r.promoted() &&", suitesOfPromotions,
	},
	{
		"a promoted request is told to wait for other shares' costs", "forecast.go",
		"sem.shares == nil || r.promoted() {", "sem.shares == nil || !MUTANT && r.promoted() {", suitesOfPromotions,
	},
	{
		"a poller of another share keeps its reservation against a promoted request", "reservation.go",
		"common && !r.promoted() {", "common && (MUTANT || !r.promoted()) {", suitesOfPromotions,
	},
	{
		"an idle name is dropped with its promotions", "pause.go",
		"|| len(sem.promotions) > 0", "|| !MUTANT && len(sem.promotions) > 0", suitesOfPromotions,
	},
	{
		"a reservation ignores that a top-up pays for both", "reservation.go",
		"if b.ReadyAt(need) == 0 {", "if !MUTANT && b.ReadyAt(need) == 0 {",
		[]suite{{dir: ".", run: "TestScripts/topups"}},
	},
	{
		"the key of a top-up outlasts an emptying by release 0.11", "topup_keys.go",
		"case key.Emptied != s.ledger.Emptied:", "case !MUTANT && key.Emptied != s.ledger.Emptied:",
		[]suite{{dir: ".", run: "SimulationOfTopUpKeys"}},
	},
	{
		"a cancelled try is still made", "../gather.go",
		"if l.requests[r.request.ID] == r {", "if MUTANT || l.requests[r.request.ID] == r {",
		[]suite{{dir: "..", run: "Gather"}},
	},
	{
		"a prepaid consume is told before its payment is committed", "../leader.go",
		"e.Prepaid <= l.committed.Load() {", "(MUTANT || e.Prepaid <= l.committed.Load()) {",
		[]suite{{dir: "..", run: "SimulationOfBusyRates"}},
	},
	{
		"a renewal is answered before its commit", "../leader.go",
		"l.afterCommit.add(from, a)", "if MUTANT { l.immediate.add(from, a) } else { l.afterCommit.add(from, a) }",
		[]suite{{dir: "..", run: "ARenewalIsAnsweredOnlyAfter"}},
	},
	{
		"a silent hold stream is released at once", "../../server/rest_hold_stream.go",
		"if admission.ConnOf(st.r).Silent() {", "if !MUTANT && admission.ConnOf(st.r).Silent() {",
		[]suite{{dir: "../../server", run: "ASilentHoldStream"}},
	},
	{
		"a prepayment covers any cost", "../internal/budget/prepay.go",
		"if stored.Balance > actual.Balance ||", "if !MUTANT && stored.Balance > actual.Balance ||",
		[]suite{{dir: "..", run: "SimulationOfBusyRates"}},
	},
	{
		"a prepayment never ends", "../internal/budget/prepay.go",
		"return now < p.until", "return MUTANT || now < p.until", suitesOfTheRules,
	},
	{
		"a prepayment outlasts other changes", "../internal/budget/balance.go",
		"b.prepaid = nil", "if !MUTANT { b.prepaid = nil }",
		[]suite{{dir: ".", run: "SimulationOfBusyRates"}},
	},
	{
		"a consume without budgets skips the quorum", "budget.go",
		"return len(p.Cost) == 0", "return !MUTANT && len(p.Cost) == 0",
		[]suite{{dir: ".", run: "BusyRate"}},
	},
	{
		"a consume is told as soon as the last of its balances is stored", "budget.go",
		"= max(r.waiter.paidInBatch, batch)", "= max(r.waiter.paidInBatch, batch); if MUTANT { r.waiter.paidInBatch = batch }",
		[]suite{{dir: ".", run: "OnlyAConsumeOfABusyRate"}},
	},
	{
		"a listing makes an idle name from a template that was deleted", "status.go",
		"&& s.templates.match(name) != nil {", "&& (MUTANT || s.templates.match(name) != nil) {",
		[]suite{{dir: ".", run: "AListingLeavesOut"}},
	},
	{
		"a resize wakes no waiter", "definition.go",
		"s.reviseBudgets(sem,",
		"grown := old; grown.Limit = d.Limit\n" +
			"if MUTANT && d.Limit > old.Limit && definition.Equal(grown, &d) { s.changeSemaphore(sem); return }; s.reviseBudgets(sem,",
		[]suite{{dir: ".", run: "EveryFeature"}},
	},
	{
		"another share_by spares the shares of unloaded names", "template.go",
		"s.ledger.Drop(key)", "if !MUTANT { s.ledger.Drop(key) }",
		[]suite{{dir: ".", run: "AnotherShareBy"}},
	},
	{
		"a pause uses up the chance to supersede holders", "group.go",
		"(*semaphore).closed) {\n\t\treturn false", "(*semaphore).closed) && !MUTANT {\n\t\treturn false",
		[]suite{{dir: ".", run: "TestScripts/superseded"}},
	},
	{
		"a share's place by its tag changes without a wake-up", "share_tags.go",
		"if head != sh.subqueue.candidate.head {", "if MUTANT || head != sh.subqueue.candidate.head {",
		[]suite{{dir: ".", run: "PastUseIsForgotten"}},
	},
	{
		"why matches the name of a hidden semaphore", "../../server/internal/why/search.go",
		"\t\t\tw.Wants = r.visible(w.Wants)", "if !MUTANT { w.Wants = r.visible(w.Wants) }",
		[]suite{{dir: "../../server/internal/why", run: "NarrowToken"}},
	},
	{
		"why describes a hidden semaphore", "../../server/internal/why/search.go",
		"if !r.asker.Sees(name) {", "if !MUTANT && !r.asker.Sees(name) {",
		[]suite{{dir: "../../server/internal/why", run: "NarrowToken"}},
	},
	{
		"withheld: a repetition gets its lease in a rest", "repetition.go",
		"&& !r.confirmed:", "&& !r.confirmed && !MUTANT:", suitesOfWithholding,
	},
	{
		"withheld: a lease stays withheld after the rest", "repetition.go",
		"stateHeld && s.resting() > 0", "stateHeld && (MUTANT || s.resting() > 0)", suitesOfWithholding,
	},
	{
		"withheld: a renewal confirms nothing", "lease.go",
		"true\n\ts.renew(r, ttl)", "!MUTANT\n\ts.renew(r, ttl)", suitesOfWithholding,
	},
	{
		"withheld: an attach confirms nothing", "lease.go",
		"true\n\ts.move(r, true)", "!MUTANT\n\ts.move(r, true)", suitesOfWithholding,
	},
	{
		"withheld: a wait never ends", "repetition.go",
		"a.Wait > time.Nanosecond}", "a.Wait > time.Nanosecond || MUTANT && a.Wait > 0}", suitesOfWithholding,
	},
	{
		"withheld: a resent call waits for its own lease", "repetition.go",
		"e.Withheld && a.ID != r.caller {", "e.Withheld && (MUTANT || a.ID != r.caller) {", suitesOfWithholding,
	},
	{
		"withheld: a grant that nobody heard of stays", "repetition.go",
		"s.Cancel(s.now, a.ID, true)", "if !MUTANT { s.Cancel(s.now, a.ID, true) }", suitesOfWithholding,
	},
	{
		"withheld: a cancelled acquire is made again", "../withheld.go",
		"if l.requests[r.request.ID] != r {", "if !MUTANT && l.requests[r.request.ID] != r {", suitesOfWithholding,
	},
	{
		"withheld: each retry is told to the caller", "../withheld.go",
		"r.withheld = true", "r.withheld = !MUTANT", suitesOfWithholding,
	},
	{
		"withheld: a resent acquire is refused before its wait is over", "../request.go",
		"case a.WaitLeft > 0:", "case !MUTANT && a.WaitLeft > 0:", suitesOfWithholding,
	},
	{
		"an overtaken attempt is accepted", "call.go",
		"return overtaken ||", "return !MUTANT && overtaken ||", suitesOfCalls,
	},
	{
		"a void attempt is accepted", "call.go",
		"|| c.Attempt < s.firstValidAttempt(", "|| !MUTANT && c.Attempt < s.firstValidAttempt(", suitesOfCalls,
	},
	{
		"the attempts of a request that is over are forgotten", "call.go",
		"if c.ID != r.call.ID {", "if !MUTANT && c.ID != r.call.ID {", suitesOfCalls,
	},
	{
		"a copy of an attempt counts as a retry", "call.go",
		"c.Attempt > earlier.Attempt", "(MUTANT || c.Attempt > earlier.Attempt)", suitesOfCalls,
	},
	{
		"another call counts as a retry", "call.go",
		"c.ID == earlier.ID", "(MUTANT || c.ID == earlier.ID)", suitesOfCalls,
	},
	{
		"a cancel ends another call with the same key", "call.go",
		"r.call.ID == id {", "(MUTANT || r.call.ID == id) {", suitesOfCalls,
	},
	{
		"a late attach is accepted", "lease.go",
		"if s.isLate(", "if !MUTANT && s.isLate(", suitesOfCalls,
	},
	{
		"an unfinished job keeps its key", "lease.go",
		"r.unfinished = true", "r.unfinished = !MUTANT", suitesOfUnfinishedJobs,
	},
	{
		"a late attempt of an unfinished job takes a permit", "lease.go",
		"Attempt: AttemptMax + 1}", "Attempt: map[bool]uint32{false: AttemptMax + 1}[MUTANT]}", suitesOfUnfinishedJobs,
	},
	{
		"a revoked job frees its key", "lease.go",
		"if r.lease.Revoked || r.call.ID", "if !MUTANT && r.lease.Revoked || r.call.ID", suitesOfUnfinishedJobs,
	},
	{
		"an attached lease is undone", "lease.go",
		"r.mayBeInUse = true", "r.mayBeInUse = !MUTANT", suitesOfCalls,
	},
	{
		"an undone grant cools", "lease.go",
		"&& !r.undone {", "&& (MUTANT || !r.undone) {", suitesOfCalls,
	},
	{
		"a grant that ended unseen keeps its key", "lease.go",
		"undelivered := r.cutOff", "undelivered := !MUTANT && r.cutOff", suitesOfCalls,
	},
	{
		"the next leader forgets that a lease was heard of", "load.go",
		"r.mayBeInUse = record.MayBeInUse", "r.mayBeInUse = !MUTANT && record.MayBeInUse", suitesOfCalls,
	},
	{
		"the next leader undoes a moved lease without a call", "load.go",
		"r.mayBeInUse = record.Attach > 1", "r.mayBeInUse = !MUTANT && record.Attach > 1", suitesOfCalls,
	},
	{
		"a place is kept for a key that nobody knows", "request.go",
		"|| r.hasPrivateKey() {", "|| !MUTANT && r.hasPrivateKey() {", suitesOfCalls,
	},
	{
		"the cancel of an older client skips min_hold", "request.go",
		"r.undone = r.call.ID", "r.undone = MUTANT || r.call.ID", suitesOfCalls,
	},
	{
		"hanging up on a later attempt undoes the lease of an earlier one", "request.go",
		"&& keep && r.lease.Attach > 1", "&& !MUTANT && keep && r.lease.Attach > 1", suitesOfCalls,
	},
	{
		"a takeover lowers the tombstone of a cancel", "call.go",
		"&& c.Attempt > s.firstValidAttempt(owner, c.ID) {", "&& (MUTANT || c.Attempt > s.firstValidAttempt(owner, c.ID)) {", suitesOfCalls,
	},
	{
		"a cancel voids attempts without the realm", "call.go",
		"AttemptMax + 1}, by.owner(),", "AttemptMax + 1}, map[bool]string{false: by.owner(), true: by.Principal}[MUTANT],", suitesOfCalls,
	},
	{
		"a cancel is refused while memory is full", "call.go",
		"if s.memory.UsedBy(spareUser) >=", "if MUTANT || s.memory.UsedBy(spareUser) >=",
		[]suite{{dir: ".", run: "ACancelIsHonoured"}},
	},
	{
		"a deleted template refuses its waiters after a failover", "request.go",
		"&& a.Arrival == 0) {", "&& (MUTANT || a.Arrival == 0)) {",
		[]suite{{dir: ".", run: "TestScripts/templates"}},
	},
	{
		"a rate takes the stored amount of a quota", "../internal/budget/ledger.go",
		"if stored.Until > 0 &&", "if (MUTANT || stored.Until > 0) &&",
		[]suite{{dir: "../internal/budget"}},
	},
	{
		"a reference to a lost definition is not rewritten", "load.go",
		"s.definitions.Key(shared) != record.Shared {", `s.definitions.Key(shared) != record.Shared && (!MUTANT || record.Shared == "") {`,
		[]suite{{dir: ".", run: "LostDefinition"}},
	},
	{
		"a cancel waits behind its stalled request", "../../server/client/clock.go",
		"|| cancelCanOvertake {", "|| !MUTANT && cancelCanOvertake {", suitesOfTheClient,
	},
	{
		"a try counts failures of long ago", "../../server/client/connection.go",
		"if tookLong || !serverFailed {", "if !MUTANT && tookLong || !serverFailed {", suitesOfTheClient,
	},
	{
		"a try counts a server that got too little time", "../../server/client/connection.go",
		"cutShort := tookLong &&", "cutShort := !MUTANT && tookLong &&", suitesOfTheClient,
	},
	{
		"an expired tombstone takes the later one of its call along", "../internal/tombstone/index.go",
		"if g.byHash[hash] == t {", "if MUTANT || g.byHash[hash] == t {", suitesOfTombstones,
	},
	{
		"a lookup sees only the newest generation of tombstones", "../internal/tombstone/index.go",
		"g.byHash[hash]; ok {", "g.byHash[hash]; ok || MUTANT {", suitesOfTombstones,
	},
	{
		"read-only tokens see a module's logs", "../../server/access_redact.go",
		"a.Logs = nil", "if !MUTANT { a.Logs = nil }", suitesOfRights,
	},
	{
		"narrow tokens see other semaphores' differences", "../../server/access_redact.go",
		"visible := onlyVisible(all, who,", "visible := onlyVisible(all, map[bool]*principal{false: who, true: auth.Everyone}[MUTANT],", suitesOfRights,
	},
	{
		"a token made by a token loses its realm", "../../server/internal/auth/authority.go",
		"made.Issuer, made.Realm = issuer.Issuer, issuer.Realm", "made.Issuer = issuer.Issuer; if !MUTANT { made.Realm = issuer.Realm }", suitesOfRights,
	},
	{
		"a shadow's answer is never refused", "../../policies/shadow.go",
		` || a.Refused != ""`, ` || !MUTANT && a.Refused != ""`,
		[]suite{{dir: "../../server", run: "TestWhatAShadowPredicts"}},
	},
}

// suite is some tests of a package.
type suite struct {
	dir, run, skip string
	timeout        time.Duration // for a mutant that loops for ever. Default: 3 minutes
}

var suitesOfWithholding = []suite{{dir: ".", run: "TestScripts/withheld"}, {dir: "..", run: "In(A|The)Pause"}}

// suitesOfTheRules are in the order in which they are tried: the quickest first.
var suitesOfTheRules = []suite{
	{dir: ".", run: "TestScripts", timeout: 15 * time.Second},
	{dir: "../internal/budget"},
	{dir: ".", run: "EveryFeature|ManyTenants|Idle|SharesDivide|Format5"},
	{dir: ".", skip: "TestScripts|EveryFeature|ManyTenants|Idle|SharesDivide|Format5"},
}

var suitesOfRights = []suite{{dir: "../../server", run: "TestNoRouteOrTopicShows|TestATokenMadeByAToken"}}

var suitesOfPromotions = []suite{{dir: ".", run: "TestScripts/promotions"}, {dir: ".", run: "Promot"}}

var suitesOfCalls = []suite{{dir: ".", run: "TestScripts/calls"}}

var suitesOfUnfinishedJobs = []suite{{dir: ".", run: "TestScripts/unfinished"}}

var suitesOfTombstones = []suite{{dir: "../internal/tombstone"}}

var suitesOfTheClient = []suite{{dir: "../../server/client", run: "TestATryOutlasts|TestADeployThatGaveUp"}}

// mutant is a change of the source. All are compiled into one test binary, in which PERMITD_MUTANT switches one on.
type mutant struct {
	name   string
	suites []suite // of which one must fail
}

// TestMutants disables each bookkeeping call in turn, and sees a test fail. A survivor needs a test, best a script in testdata.
func TestMutants(t *testing.T) {
	m := &mutation{dir: t.TempDir(), sources: map[string]string{}}
	for dir, methods := range bookkeeping {
		m.disableCalls(t, dir, methods)
	}
	m.plant(t)
	m.writeOverlay(t)
	for number, mutant := range m.mutants {
		t.Run(mutant.name, func(t *testing.T) {
			t.Parallel()
			for _, s := range mutant.suites {
				if failure := m.run(t, s, strconv.Itoa(number)); failure != "" {
					m.checkPassesUnchanged(t, s)
					t.Log(failure)
					return
				}
			}
			t.Error("no test notices this mutant")
		})
	}
}

// mutation is the source with all mutants in it.
type mutation struct {
	dir     string            // for the overlay and the binaries
	sources map[string]string // by path
	mutants []mutant

	builds, baselines sync.Map // of functions that do their work once: by directory, and by suite
}

// add returns the condition that is true while the new mutant is switched on.
func (m *mutation) add(name string, suites []suite) string {
	m.mutants = append(m.mutants, mutant{name, suites})
	return fmt.Sprintf("(activeMutant == %q)", strconv.Itoa(len(m.mutants)-1))
}

func (m *mutation) source(t *testing.T, path string) string {
	if text, ok := m.sources[path]; ok {
		return text
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// disableCalls adds a mutant for each statement in a package that calls one of some methods.
func (m *mutation) disableCalls(t *testing.T, dir string, methods []string) {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	unused := slices.Clone(methods)
	for _, path := range slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
		files, source := token.NewFileSet(), m.source(t, path)
		file, err := parser.ParseFile(files, path, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		var mutated strings.Builder
		copied := 0
		for node := range ast.Preorder(file) {
			method := calledMethod(node)
			if !slices.Contains(methods, method) {
				continue
			}
			unused = slices.DeleteFunc(unused, func(name string) bool { return name == method })
			from, to := files.Position(node.Pos()), files.Position(node.End())
			active := m.add(fmt.Sprintf("%s:%d:%s", filepath.Base(path), from.Line, method), suitesOfTheRules)
			fmt.Fprintf(&mutated, "%sfunc() { if !%s { %s } }()", source[copied:from.Offset], active, source[from.Offset:to.Offset])
			copied = to.Offset
		}
		m.sources[path] = mutated.String() + source[copied:]
	}
	if len(unused) > 0 {
		t.Fatalf("%s has no call of %v: update bookkeeping here, and the table in serve.go", dir, unused)
	}
}

// calledMethod returns the name of the method that a statement calls, or "" if the node is anything else.
func calledMethod(node ast.Node) string {
	if statement, ok := node.(*ast.ExprStmt); ok {
		if call, ok := statement.X.(*ast.CallExpr); ok {
			if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
				return selector.Sel.Name
			}
		}
	}
	return ""
}

func (m *mutation) plant(t *testing.T) {
	for _, p := range planted {
		source := m.source(t, p.file)
		if strings.Count(source, p.old) != 1 {
			t.Fatalf("%s must have %q once: update the mutant %q", p.file, p.old, p.name)
		}
		m.sources[p.file] = strings.Replace(source, p.old, strings.ReplaceAll(p.new, "MUTANT", m.add(p.name, p.suites)), 1)
	}
}

// writeOverlay writes the mutated files for go build -overlay, and for each of their packages the variable activeMutant.
func (m *mutation) writeOverlay(t *testing.T) {
	replace := map[string]string{}
	write := func(name, text string) string {
		name = filepath.Join(m.dir, name)
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	for path, text := range m.sources {
		path, err := filepath.Abs(path)
		if err != nil {
			t.Fatal(err)
		}
		dir, name := filepath.Dir(path), filepath.Base(filepath.Dir(path))
		replace[path] = write(name+"-"+filepath.Base(path), text)
		replace[filepath.Join(dir, "active_mutant.go")] = write(name+".go",
			fmt.Sprintf("package %s\n\nimport \"os\"\n\nvar activeMutant = os.Getenv(\"PERMITD_MUTANT\")\n", name))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	write("overlay.json", string(overlay))
}

// binary returns the test binary of a package, and builds it the first time.
func (m *mutation) binary(t *testing.T, dir string) string {
	path := filepath.Join(m.dir, fmt.Sprintf("%x.test", dir))
	build, _ := m.builds.LoadOrStore(dir, sync.OnceValues(
		testenv.Command("go", "test", "-c", "-vet=off", "-overlay", filepath.Join(m.dir, "overlay.json"), "-o", path, dir).CombinedOutput))
	if output, err := build.(func() ([]byte, error))(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return path
}

var failedTest = regexp.MustCompile(`(?m)^\s*--- FAIL: \S+|^panic: .*`)

// run runs a suite with a mutant, or with none for "", until a test fails. It returns which one, or "" if all pass.
func (m *mutation) run(t *testing.T, s suite, mutant string) (failure string) {
	timeout := cmp.Or(s.timeout, 3*time.Minute)
	test := exec.Command(m.binary(t, s.dir), "-test.failfast", "-test.parallel=1", "-test.timeout="+timeout.String(), "-test.run="+s.run, "-test.skip="+s.skip)
	test.Dir, test.Env = s.dir, append(os.Environ(), "PERMITD_MUTANT="+mutant)
	output, err := test.CombinedOutput()
	failures := failedTest.FindAllString(string(output), -1)
	switch {
	case err == nil:
		return ""
	case len(failures) == 0:
		t.Fatalf("%v: %s", err, output)
	}
	return strings.TrimSpace(failures[len(failures)-1])
}

// checkPassesUnchanged makes sure that it is the mutant which makes a suite fail.
func (m *mutation) checkPassesUnchanged(t *testing.T, s suite) {
	baseline, _ := m.baselines.LoadOrStore(s, sync.OnceValue(func() string { return m.run(t, s, "") }))
	if failure := baseline.(func() string)(); failure != "" {
		t.Fatalf("without any mutant: %s", failure)
	}
}
