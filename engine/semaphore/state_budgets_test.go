package semaphore

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// Ten names of api/* spend tokens, which take years to refill, and most are then unloaded from memory. Pages of three
// must list their balances and that of the declared api/own, but no full balance and none of another template. w.do
// runs calls in the script language of script_test.go.
func TestATemplateListsItsLoadedAndIdleNamesAndLoadsNone(t *testing.T) {
	t.Parallel()
	const budget = " limit=9 rate=1/8760h burst=100"
	w := newScriptRunner()
	w.do(t, "template api/*"+budget, "template api/gold/*"+budget, "put api/own"+budget, "put other"+budget)
	w.do(t, "a: consume api/gold/1 cost=5", "b: consume api/own cost=5",
		"c: consume other cost=5", "d: consume api/full cost=0")
	var want []string
	for i := 10; i < 20; i++ {
		name := fmt.Sprint("api/", i)
		w.do(t, fmt.Sprintf("%d: consume %s cost=%d", i, name, i))
		want = append(want, fmt.Sprint(name, " ", 100-i))
		if sem, _ := w.catalog.semaphores.Get(name); i%3 > 0 {
			w.memory.unload(sem)
		}
	}
	want = append(want, "api/own 95")
	for _, step := range []string{"after 1s", "new leader"} {
		w.do(t, step)
		loaded := w.catalog.semaphores.Len()
		var got []string
		for after := ""; ; {
			page, err := w.TemplateBalances(w.now, "api/*", after, 3)
			if err != nil || len(page) > 3 {
				t.Fatalf("got %d names and the error %v, want at most 3 and none", len(page), err)
			}
			if len(page) == 0 {
				break
			}
			for _, entry := range page {
				after = entry.Cursor
				for _, b := range entry.Budgets {
					got = append(got, fmt.Sprint(entry.Semaphore, " ", b.Balance))
				}
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: balances (-want +got):\n%s", step, diff)
		}
		if w.catalog.semaphores.Len() != loaded {
			t.Errorf("%s: got %d loaded names, want still %d", step, w.catalog.semaphores.Len(), loaded)
		}
	}
}
