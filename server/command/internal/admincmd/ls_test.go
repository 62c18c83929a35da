package admincmd

import (
	"slices"
	"testing"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
)

func TestPeopleSeeNoLimitOfAMillionForARate(t *testing.T) {
	t.Parallel()
	s := client.Semaphore{Name: "api"}
	s.Definition.Limit = semaphore.LimitMax
	s.Definition.Limits = &client.Limits{
		Budgets: map[string]client.Budget{"requests": {Rate: "10/1s"}},
	}
	s.Status.StatusDetail = &client.StatusDetail{Balances: map[string]int64{"requests": 7}}
	const forPeople = true
	// The dashes stand in the columns of the limit and of the free permits.
	want := []string{"api", "-", "0", "-", "0", "0s", "ok", "requests=10/1s", "requests=7"}
	if got := semaphoreRow(&s, forPeople); !slices.Equal(got, want) {
		t.Errorf("got the row %q, want %q", got, want)
	}
}
