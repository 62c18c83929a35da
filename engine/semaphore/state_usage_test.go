package semaphore

import (
	"encoding/json"
	"testing"
	"time"
)

// A holder that is not marked as trusted may be a guest, so it must not get the large cap of the debt.
func TestAReportOfAHolderThatIsNotTrustedLeavesTheDebtOfAGuest(t *testing.T) {
	t.Parallel()
	const sent = `{"id":"a","wants":[{"semaphore":"llm","permits":1}],"holder":{"principal":"visitor"}}`
	var a Acquire
	if err := json.Unmarshal([]byte(sent), &a); err != nil {
		t.Fatal(err)
	}
	s := New(1000)
	d := Definition{Limit: 1, Limits: &Limits{Budgets: map[string]Budget{"tokens": {Amount: 100, Per: time.Minute}}}}
	if _, _, err := s.Put(0, time.Time{}, "llm", d, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	s.Acquire(0, a)

	if _, err := s.ReleaseWith(0, Ref{ID: "a"}, 0, Usage{Used: map[string]int64{"tokens": AmountMax}}); err != nil {
		t.Fatal(err)
	}

	sem, _ := s.Semaphore(0, "llm")
	if got := sem.Status.Detail.Budgets[0].Balance; got != -100 {
		t.Errorf("got the balance %d, want a debt of one burst, -100", got)
	}
}
