package semaphore

import (
	"cmp"

	"github.com/permitd/permitd/engine/internal/budget"
)

// Named is the limit and the rates that requests have named. Its zero fields stand for what they have not named.
type Named struct {
	Limit int `json:"l,omitempty"`
	// Rates is sorted by period.
	Rates []Budget `json:"r,omitempty"`
	// Owner and OwnerRealm are the user who may replace or refill the rates.
	Owner      string `json:"o,omitempty"`
	OwnerRealm string `json:"or,omitempty"`
}

// setsRate reports whether d has a budget with a rate that counts requests. A quota is no rate.
func setsRate(d *Definition) bool {
	for name, b := range d.AllBudgets {
		if b.Window == "" && cmp.Or(b.Counts, name) == rateBudget {
			return true
		}
	}
	return false
}

// named returns what requests have named for sem.
func (sem *semaphore) named() Named {
	if !sem.definedByCallers() {
		return Named{}
	}
	return Named{Limit: sem.def.Limit, Rates: RatesOf(&sem.def), Owner: sem.creator, OwnerRealm: sem.creatorRealm}
}

// rateBalance returns the balance that has the rates of sem.named.
func (sem *semaphore) rateBalance() *budget.Balance { return &sem.budgets }
