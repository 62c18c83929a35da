package semaphore

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// A template such as t/* defines names such as t/1. An idle name leaves the memory, and only its balance stays. Callers
// must not notice that. w.do runs calls on a State, in the script language of script_test.go, and returns what they
// print.

// Two states get the same random calls, and must answer alike. Between calls, one idles for hours or fails over.
func TestAnswersAboutATemplatesNamesDoNotDependOnIdleTimes(t *testing.T) {
	eachSeed(t, simSeeds.Count, func(t *testing.T, random dice) {
		// The clock of busy stands still, so its names stay in memory. Only idle gets the idle times and failovers.
		busy, idle := newScriptRunner(), newScriptRunner()
		var log []string
		for i := range 40 {
			call := pick(random,
				"a#: consume NAME cost=3", "a#: consume NAME cost=3", "a#: consume NAME cost=0",
				"status NAME", "line NAME", "pause NAME", "resume NAME", "refill NAME",
				"put NAME limit=2 quota=20/month", "put NAME limit=3 quota=5/month if_absent by=#", "delete NAME",
				"template t/* limit=1 quota=8/month", "template t/* limit=2 quota=9/month",
				"template t/* limit=2 quota=9/month paused")
			if i == 0 {
				call = "template t/* limit=1 quota=8/month"
			}
			call = strings.NewReplacer("NAME", pick(random, "t/1", "t/2"), "#", fmt.Sprint(i)).Replace(call)
			log = append(log, call)
			if got, want := stableAnswer(idle.do(t, call)), stableAnswer(busy.do(t, call)); got != want {
				t.Fatalf("%s\nanswers %q after idle times, and %q without", strings.Join(log, "\n"), got, want)
			}
			if got, want := namesWithABalance(idle), namesWithABalance(busy); !maps.Equal(got, want) {
				t.Fatalf("%s\nlists %v after idle times, and %v without", strings.Join(log, "\n"), got, want)
			}
			idle.do(t, pick(random, "after 2h", "after 2h", "new leader"))
			// Sometimes unload an idle name early, as a flood of other names would. The nil spares no name.
			if random.oneIn(2) {
				idle.memory.evict(nil)
			}
		}
	})
}

// stableAnswer removes what may differ between the two states: times, revisions and the line "not in memory".
func stableAnswer(answer string) string {
	answer, _, _ = strings.Cut(strings.TrimPrefix(answer, "not in memory\n"), "retry after")
	if strings.HasPrefix(answer, "revision") {
		return strings.TrimLeft(strings.TrimPrefix(answer, "revision "), "0123456789")
	}
	return answer
}

func namesWithABalance(w *scriptRunner) map[string]int64 {
	balances := map[string]int64{}
	list, _ := w.AllSemaphores(w.now, "", "", 10)
	for _, sem := range list {
		if b := sem.Status.Detail.Budgets[0]; b.Balance < b.Budget.Amount {
			balances[sem.Name] = b.Balance
		}
	}
	return balances
}

// Nine names of templates spend tokens, but a scriptRunner keeps only three in memory. A listing must merge those with
// the unloaded names, of which only balances are left, and must load none. To test the merge, some names are prefixes
// of others, and some have the balances of two tenants. Every page size is tried.
func TestPagesListEachNameWithABalanceOnceAndLeaveItIdle(t *testing.T) {
	w := newScriptRunner()
	w.do(t, "template t/own* quota=9/month", "template t/shares* share_by=tenant share_quota=9/month",
		"put t/p limit=1", "put u limit=1")
	want := []string{"t/p"}
	for i, name := range []string{
		"t/own", "t/own 1", "t/own1", "t/own11", "t/own2", "t/shares", "t/shares!", "t/shares1", "t/shares2",
	} {
		for _, tenant := range []string{"", "acme"} {
			w.Acquire(w.now, Acquire{
				ID: fmt.Sprint(i, tenant), Consume: true, Wants: []Want{{Semaphore: name, Permits: 1}},
				Attributes: map[string]string{"tenant": tenant},
			})
		}
		want = append(want, name)
	}
	slices.Sort(want)
	present := w.catalog.semaphores.Len()
	// This checks the setup: the merge is tested only if several of the wanted names, at least three, are unloaded.
	if present > len(want)-3 {
		t.Fatalf("%d names are in memory, so too few are idle", present)
	}
	for count := 1; count <= len(want)+1; count++ {
		var got []string
		// Read all pages. Each begins after the last name of the previous page.
		for after, more := "", true; more; after = got[len(got)-1] {
			var page []Semaphore
			page, more = w.AllSemaphores(w.now, "t/", after, count)
			left := len(want) - len(got)
			if len(page) != min(count, left) || more != (count < left) {
				t.Fatalf("after %q, a page of %d has %d, and more: %v", after, count, len(page), more)
			}
			for _, sem := range page {
				got = append(got, sem.Name)
			}
		}
		if !slices.Equal(got, want) || w.catalog.semaphores.Len() != present {
			t.Errorf("pages of %d list %q, and leave %d names in memory instead of %d",
				count, got, w.catalog.semaphores.Len(), present)
		}
	}
}

// An unused name has its template's revision, so a conditional Put must fail if the template has changed meanwhile.
func TestTheRevisionOfAnUnusedNameGuardsAChange(t *testing.T) {
	w := newScriptRunner()
	w.do(t, "template t/* rate=5/1h")
	read, _ := w.Semaphore(w.now, "t/1")
	w.do(t, "template t/* rate=6/1h")
	if _, _, err := w.Put(w.now, time.Time{}, "t/1", read.Definition, Condition{IfRev: read.Rev}, ""); err == nil {
		t.Error("a change of the template went unnoticed")
	}
	// The template now has revision 2. So the first put succeeds and makes revision 3, and the second is refused. The
	// consume of 50 tokens shows that the first put's rate applies.
	const want = "revision 3, created\nrev_mismatch: t/1 was changed meanwhile: it has revision 3, not 2; " +
		"read it again\na < consumed, 0 tokens left\n"
	got := w.do(t, "put t/1 rate=50/1h if_rev=2", "put t/1 rate=7/1h if_rev=2", "a: consume t/1 cost=50")
	if got != want {
		t.Errorf("the callers were told %q, want %q", got, want)
	}
}
