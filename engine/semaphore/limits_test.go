package semaphore

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

var grantLine = regexp.MustCompile(`(\S+) < granted`)

// grants runs calls and returns who was granted by them.
func (w *scripted) grants(t *testing.T, calls ...string) (ids []string) {
	for _, match := range grantLine.FindAllStringSubmatch(w.do(t, calls...), -1) {
		ids = append(ids, match[1])
	}
	return ids
}

func TestANewcomerWaitsForOneGrantToEachOtherShare(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ limit, tenants, jobs int }{{1, 1, 30}, {3, 3, 1000}, {2, 10, 100}} {
		w := newScripted()
		held := w.grants(t, fmt.Sprint("put db share_by=tenant limit=", c.limit))
		for i := range c.tenants * c.jobs {
			held = append(held, w.grants(t, fmt.Sprintf("%d: acquire db wait=1h tenant=%d", i, i%c.tenants))...)
		}
		w.do(t, "new: acquire db wait=1h tenant=new")
		for before := 0; held[len(held)-1] != "new"; before++ {
			if before > c.tenants {
				t.Fatalf("%+v: %d were served before the newcomer, want at most %d", c, before, c.tenants)
			}
			held = append(held[1:], w.grants(t, "release "+held[0])...)
		}
	}
}

func TestSharesGetEqualPartsOfABudgetWhateverTheyEstimate(t *testing.T) {
	testenv.Long(t)
	longIfRacing(t)
	t.Parallel()
	for _, c := range []struct{ workers, estimate int }{{3, 100_000}, {1, 100_000}, {3, 1000}} {
		w := newScripted()
		w.do(t, "put llm limit=50 share_by=tenant rate=2000000/1m burst=400000")
		cost, used, spent := map[string]int{"small": 1000, "large": c.estimate}, map[string]int{"small": 1000, "large": 100_000}, map[string]int{}
		var held []string
		calls := 0
		requestPermits := func(tenant string) {
			calls++
			held = append(held, w.grants(t, fmt.Sprintf("%s/%d: acquire llm wait=1h tenant=%s cost=%d", tenant, calls, tenant, cost[tenant]))...)
		}
		for range 10 {
			requestPermits("small")
		}
		for range c.workers {
			requestPermits("large")
		}
		for spent["small"]+spent["large"] < 8_000_000 {
			done := append(held, w.grants(t, "after 50ms")...)
			held = nil
			for _, id := range done {
				tenant, _, _ := strings.Cut(id, "/")
				spent[tenant] += used[tenant]
				held = append(held, w.grants(t, fmt.Sprintf("release %s used=%d", id, used[tenant]))...)
				requestPermits(tenant)
			}
		}
		if part := spent["small"] / 80_000; part < 45 || part > 55 {
			t.Errorf("%+v: the tenant with small requests got %d %%", c, part)
		}
	}
}

func TestARequestForTwoSemaphoresIsServedThoughOlderOnesWaitElsewhere(t *testing.T) {
	t.Parallel()
	w := newScripted()
	w.do(t, "a: acquire A limit=1", "b: acquire B limit=1", "c: acquire C limit=1",
		"1: acquire C wait=1h", "2: acquire A C wait=1h", "3: acquire B C wait=1h", "both: acquire A B wait=1h", "a2: acquire A wait=1h", "b2: acquire B wait=1h", "a3: acquire A wait=1h")
	if got := w.grants(t, "release a", "release b", "release a2"); fmt.Sprint(got) != "[a2 both]" {
		t.Errorf("%v were served, want [a2 both]", got)
	}
}

func TestATemplateChangeHoldsAtOnceAndIsWrittenInSlices(t *testing.T) {
	testenv.Long(t)
	longIfRacing(t)
	t.Parallel()
	w := newScripted()
	w.created.Limit = 10_000
	w.do(t, "template * limit=2", "y1: acquire y", "y2: acquire y", "y3: acquire y wait=1h", "z1: acquire z")
	for i := range 4 * sliceMax {
		w.do(t, fmt.Sprintf("%d: acquire cust/%d", i, i))
	}
	if got := w.grants(t, "template * limit=1", "release y1", "z2: acquire z"); len(got) > 0 || !w.templates.sweep.set {
		t.Errorf("%v were granted by the old limit, or all was done in one step", got)
	}
	if got := w.grants(t, "template * limit=3", "after 10ms"); fmt.Sprint(got) != "[y3]" {
		t.Errorf("the sweep served %v, want [y3]", got)
	}
}

func TestALongLineHearsItsPositionsInSlices(t *testing.T) {
	t.Parallel()
	w := newScripted()
	for i := range 4*sliceMax + 1 {
		w.do(t, fmt.Sprintf("%d: acquire db limit=1 wait=1h", i))
	}
	for i := range sliceMax {
		w.do(t, fmt.Sprint("cancel ", i+1))
	}
	first, rest := w.do(t, "after 1s"), w.do(t, "after 10ms")
	if told := strings.Count(first, "ahead"); told != sliceMax {
		t.Errorf("the first slice told %d waiters their position, want %d", told, sliceMax)
	}
	if want := fmt.Sprintf("%d < %d ahead\n", 4*sliceMax, 3*sliceMax-1); !strings.HasSuffix(rest, want) {
		t.Errorf("the other slices end with %q, want %q", rest[max(0, len(rest)-100):], want)
	}
}
