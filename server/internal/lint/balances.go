package lint

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/permitd/permitd/server/internal/cmdline"
	"github.com/permitd/permitd/server/internal/parse"
)

// Emptied is the warning for a semaphore or a template whose quotas are empty after a loss of data. It does not suggest
// refill --all, which would also fill the quotas that were refilled and spent since the loss.
func Emptied(name string, template bool) string {
	refill := cmdline.Format("refill", name)
	if template {
		refill = cmdline.Format("template refill", name)
	}
	return fmt.Sprintf("a loss of data has emptied the quotas of %s until their next window; "+
		"to fill all its budgets and forget what was spent since, run `%s`", name, refill)
}

// Forgotten returns the warnings for a change of a semaphore or template that forgets what was spent of its budgets.
// before and after are definitions, in the server's type or the client's, and after is nil for a deletion. balances has
// the result of WithoutTopUps for the budgets that all tenants share, before the change. It is nil if they are unknown.
func Forgotten(name string, before, after any, balances map[string]int64) (warnings []string) {
	old, next := toDefinition(before), toDefinition(after)
	compare := func(owner string, had, has budgets, balances map[string]int64, why string) {
		for id, b := range had {
			used := "may have used some"
			if left, known := balances[id]; known {
				used = fmt.Sprint("has used ", b.capacity()-left)
			}
			if now, stays := has[id]; stays && now.kind() != b.kind() {
				warnings = append(warnings, fmt.Sprintf(
					"the budget %s of %s changes between a rate and a quota, and starts with its old balance; "+
						"to fill it, see /docs/stepping-in#refilling-a-budget",
					id, owner))
			} else if !stays && balances[id] < b.capacity() { // An unknown balance reads as 0, and so gets the warning.
				warnings = append(warnings,
					fmt.Sprintf("%s %s of the %s %s; that is forgotten, because %s", owner, used, b.kind(), id, why))
			}
		}
	}
	removed := "no budget of that name remains"
	if after == nil {
		removed = name + " is deleted"
	}
	compare(name, old.Budgets, next.Budgets, balances, removed)
	oldAndNewShares := slices.AppendSeq(slices.Collect(maps.Keys(old.ShareBudgets)), maps.Keys(next.ShareBudgets))
	for _, share := range oldAndNewShares {
		if next.ShareBy != "" && next.ShareBy != old.ShareBy {
			compare("a tenant of "+name, old.budgetsOf(share), nil, nil, "share_by changes")
		} else {
			compare("a tenant of "+name, old.budgetsOf(share), next.budgetsOf(share), nil, removed)
		}
	}
	slices.Sort(warnings)
	return slices.Compact(warnings)
}

// WithoutTopUps returns what would be left of each budget if it had not been topped up.
func WithoutTopUps(balances, topUps map[string]int64) map[string]int64 {
	left := map[string]int64{}
	for name, balance := range balances {
		left[name] = balance - topUps[name]
	}
	return left
}

func (d *definition) budgetsOf(share string) budgets {
	if own, ok := d.ShareBudgets[share]; ok {
		return own
	}
	return d.ShareBudgets["*"]
}

func (b budget) kind() string {
	if b.Quota > 0 {
		return "quota"
	}
	return "budget"
}

func (b budget) capacity() int64 {
	amount, _, _ := parse.Rate(b.Rate) // 0 for a quota
	return cmp.Or(b.Quota, b.Burst, amount)
}
