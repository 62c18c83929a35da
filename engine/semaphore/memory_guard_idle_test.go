package semaphore

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// Beyond idleMax idle names of templates, each new name evicts the oldest from memory. Here some names get a lease, a
// pause, a min_hold, a spent quota or a backoff, and then a flood of new names arrives. After a failover, each of those
// limits must still hold. w.do runs calls on a State, in the script language of script_test.go, and returns what they
// print.
func TestIdleNamesWithoutBudgetsMakeRoomAndNothingIsForgotten(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	w := newScriptRunner()
	const semaphoresMax = 10 * idleMax // This limit must not be what evicts.
	w.State = New(semaphoresMax)
	backsOff := Definition{Limit: 1, Limits: &Limits{BackoffMax: new(time.Minute)}}
	if _, _, err := w.PutTemplate(w.now, time.Time{}, "calm/*", backsOff, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	w.do(t, "template order/* limit=1", "template mail/* limit=1 min_hold=10m", "template api/* limit=1 quota=9/month",
		"template team/* limit=1 share_by=tenant share_quota=9/month", "put order/declared limit=2",
		"held: acquire order/held", "pause order/paused", "mail: acquire mail/1", "release mail",
		"api: consume api/1 cost=7", "team: consume team/1 tenant=acme cost=7", "first: acquire order/first")
	fence := func() int64 {
		sem, _ := w.catalog.semaphores.Get("order/first")
		fence, _, _ := sem.holders.Min()
		return fence
	}
	before := fence()
	w.do(t, "release first", "late: acquire calm/1", "release late backoff=50s", "after 1s")

	// A hundred names too many evict the oldest ones. The audit of w.do would take minutes here.
	for i := range idleMax + 100 {
		id := fmt.Sprint(i)
		w.Acquire(w.now, Acquire{ID: id, Consume: true, Wants: []Want{{Semaphore: "order/" + id, Permits: 1}}})
	}
	mustStay := []string{"order/declared", "order/held", "order/paused", "mail/1"}
	if got, want := w.catalog.semaphores.Len(), idleMax+len(mustStay); got != want {
		t.Fatalf("%d names are in memory, want %d: %d idle ones, and %v", got, want, idleMax, mustStay)
	}
	for _, name := range []string{"order/first", "calm/1", "api/1", "team/1"} {
		if _, loaded := w.catalog.semaphores.Get(name); loaded {
			t.Errorf("%s is still in memory, although it is among the oldest", name)
		}
	}
	w.do(t, "after 1s", "new leader")
	for _, step := range []struct{ call, want string }{
		{"a: acquire order/held", "a < refused"},
		{"b: acquire order/paused", "paused"},
		{"c: acquire mail/1", "retry after 9m58s"},  // Two seconds of the min_hold have passed.
		{"d: consume api/1 cost=1", "1 quota left"}, // Of 9, 7 were spent before.
		{"e: consume team/1 tenant=acme cost=3", "e < refused"},
		{"f: acquire order/declared all_free", "order/declared[0-1]"},
		{"g: acquire order/first", "g < granted"},
		{"h: acquire calm/1", "retry after 48s"}, // Two seconds of the backoff have passed.
	} {
		if got := w.do(t, step.call); !strings.Contains(got, step.want) {
			t.Errorf("%s: got %q, want %q in it", step.call, got, step.want)
		}
	}
	if after := fence(); after <= before {
		t.Errorf("the fence went from %d to %d, want it to grow", before, after)
	}
}
