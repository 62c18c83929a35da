package lint

import (
	"fmt"
	"maps"
	"slices"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/parse"
)

// Edit returns the warnings for a change of some settings that allows more than it seems to. before and after are as
// for Definition.
func Edit(name string, before, after any) []string {
	old, next := read(before), read(after)
	warnings := slices.Concat(notInherited(name, &old, &next), burstsKept(name, &old, &next))
	if old.isPureRate() && next.Limit == semaphore.LimitMax && len(next.costs()) == 0 {
		warnings = append(warnings, name+" has neither a budget nor a limit left; permitd resize sets a limit")
	}
	return warnings
}

// EndlessLeases is the warning for a new hold_max of semaphores that have leases without a TTL.
func EndlessLeases(at Names) string {
	return fmt.Sprintf("hold_max does not end the leases that never expire at %s; permitd revoke does", at)
}

// notInherited finds budgets of * that a tenant lacks because of the change. A tenant's own budgets replace all those
// of *. So a higher rate for acme also ends its daily quota, and a new quota for * does not reach acme.
func notInherited(name string, old, next *definition) (warnings []string) {
	for _, id := range slices.Sorted(maps.Keys(next.ShareBudgets["*"])) {
		_, existed := old.ShareBudgets["*"][id]
		var tenants Names
		for _, tenant := range slices.Sorted(maps.Keys(next.ShareBudgets)) {
			_, had := old.budgetsOf(tenant)[id]
			_, has := next.ShareBudgets[tenant][id]
			exempt := len(next.ShareBudgets[tenant]) == 0
			if !has && !exempt && (had || !existed) {
				tenants.Shown = append(tenants.Shown, tenant)
			}
		}
		if tenants.Shown != nil {
			const text = "the %s %s of * does not limit the tenant %s of %s, whose own budgets replace all those of *; " +
				"add it there if you want it"
			warnings = append(warnings, fmt.Sprintf(text, next.ShareBudgets["*"][id].kind(), id, tenants, name))
		}
	}
	return warnings
}

// burstsKept finds rates that were lowered to less than the burst that they keep.
func burstsKept(name string, old, next *definition) (warnings []string) {
	for _, id := range slices.Sorted(maps.Keys(next.Budgets)) {
		was, is := old.Budgets[id], next.Budgets[id]
		oldAmount, _, _ := parse.Rate(was.Rate) // It is 0 for a quota.
		amount, _, _ := parse.Rate(is.Rate)
		if is.Burst == was.Burst && amount < is.Burst && is.Burst <= oldAmount {
			const text = "the budget %s of %s keeps its burst of %d, which is still granted at once; set burst= too"
			warnings = append(warnings, fmt.Sprintf(text, id, name, is.Burst))
		}
	}
	return warnings
}
