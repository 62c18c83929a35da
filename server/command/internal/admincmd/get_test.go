package admincmd

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
)

// get shows 10 tenants, and counts the rest. The server lists at most 100, and counts only the active ones. So with
// budgets for tenants, a full list may hide idle tenants that have a balance.
func TestGetSaysWhenItCannotCountAllTenants(t *testing.T) {
	t.Parallel()
	budgets := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{"*": {"calls": {Rate: "3/24h"}}}}
	for _, c := range []struct {
		limits         *client.Limits
		listed, active int
		want           string
	}{
		{limits: budgets, listed: 99, want: "and 89 more"},
		{limits: budgets, listed: 100, want: "and at least 90 more"},
		{limits: budgets, listed: 100, active: 150, want: "and at least 140 more"},
		{listed: 100, active: 150, want: "and 140 more"},
	} {
		var s client.Semaphore
		s.Definition.Limits = c.limits
		s.Status.ShareCount = c.active
		s.Status.StatusDetail = &client.StatusDetail{Shares: make([]client.ShareStatus, c.listed)}
		var out strings.Builder
		rows := semaphoreDetails(&s, false /* onTerminal */)
		if err := rows.Print(&out); err != nil || !strings.Contains(out.String(), c.want) {
			t.Errorf("want %q, got %v\n%s", c.want, err, &out)
		}
	}
}
