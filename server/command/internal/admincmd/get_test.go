package admincmd

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
)

func TestGetSaysWhenItCannotCountAllShares(t *testing.T) {
	t.Parallel()
	budgets := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{"*": {"calls": {Rate: "3/24h"}}}}
	for _, c := range []struct {
		limits         *client.Limits
		listed, active int
		want           string
	}{
		{budgets, 99, 0, "and 89 more"},
		{budgets, 100, 0, "and at least 90 more"},
		{budgets, 100, 150, "and at least 140 more"},
		{nil, 100, 150, "and 140 more"},
	} {
		var s client.Semaphore
		s.Definition.Limits, s.Status.ShareCount = c.limits, c.active
		s.Status.StatusDetail = &client.StatusDetail{Shares: make([]client.ShareStatus, c.listed)}
		var out strings.Builder
		rows := semaphoreDetails(&s)
		if err := rows.Print(&out); err != nil || !strings.Contains(out.String(), c.want) {
			t.Errorf("want %q, got %v\n%s", c.want, err, &out)
		}
	}
}
