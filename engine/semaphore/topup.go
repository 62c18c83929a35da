package semaphore

import (
	"fmt"
	"strings"
	"time"
)

// TopUp is an amount for one balance.
type TopUp struct {
	// Budget is the budget's name.
	Budget string
	// Share names the share whose own budget it is. Default: the common budget.
	Share string
	// Amount is 1 to AmountMax. A negative amount takes back that much of a quota's top-ups in its present window.
	Amount int64
}

// ToppedUp is the result of a top-up.
type ToppedUp struct {
	// Added is the part of the amount that was applied.
	Added int64
	// Status is the budget before any waiter was served.
	Status BudgetStatus
	// Warnings are texts for people.
	Warnings []string
}

// TopUp raises a quota until its window ends, or adds to a rate up to its burst. No definition changes. Errors are
// ErrInvalid, ErrUnknownSemaphore, and ErrTooMany for an unused name of a template.
func (s *State) TopUp(now time.Duration, name string, t TopUp) (ToppedUp, error) {
	s.Expire(now)
	defer s.servePending()
	sem, inUse := s.findOrPreview(name)
	switch {
	case sem == nil && strings.Contains(name, "*"):
		return ToppedUp{}, invalid("name", "%s is a pattern; a top-up is for one semaphore", name)
	case sem == nil:
		return ToppedUp{}, unknownSemaphore(name)
	}
	if err := t.check(name, &sem.def); err != nil {
		return ToppedUp{}, err
	}
	sem, err := s.findOrCreate(name, "")
	if err != nil {
		return ToppedUp{}, err
	}

	var report Report
	if !inUse {
		report.warn("%s had no balance on record, so check that the name is spelled right", name)
	}
	balance := &sem.budgets
	if t.Share != "" {
		balance = s.shareBalance(sem, t.Share)
		if s.ledger.Find(shareKey(name, t.Share)) == nil {
			report.warn("the tenant %.64q had no balance on record, so check that the name is spelled right", t.Share)
		}
	}
	if t.Share == "" && sharesHaveBudget(&sem.def, t.Budget) {
		report.warn("this is the common budget. The tenants of %s also have their own budget %s, "+
			"and to top that up, name the tenant with share", name, t.Budget)
	}
	added, status := balance.TopUp(t.Budget, t.Amount)
	if added != t.Amount {
		report.warn("%s", t.shortfall(added, status))
	}
	s.balanceChanged(sem)
	return ToppedUp{Added: added, Status: status, Warnings: report.Warnings}, nil
}

// sharesHaveBudget reports whether any share has a budget of its own with this name.
func sharesHaveBudget(d *Definition, name string) bool {
	for _, budgets := range d.LimitsOrNone().ShareBudgets {
		if _, found := budgets[name]; found {
			return true
		}
	}
	return false
}

// check returns ErrInvalid unless t can be applied to a semaphore with this definition.
func (t TopUp) check(name string, d *Definition) error {
	budgets := d.LimitsOrNone().Budgets
	if t.Share != "" {
		budgets = d.BudgetsOf(t.Share)
	}
	b, found := budgets[t.Budget]
	switch {
	case t.Budget == "":
		return invalid("budget", "must name the budget to top up")
	case t.Amount == 0 || t.Amount > AmountMax || t.Amount < -AmountMax:
		return invalid("amount", "must be 1 to 2^53, or negative to take a top-up back")
	case t.Share == "*":
		return invalid("share", "* stands for all tenants; a top-up is for one tenant")
	case !found && t.Share != "":
		return invalid("share", "the tenant %.64q of %s has no budget %.64s of its own", t.Share, name, t.Budget)
	case !found && len(d.LimitsOrNone().ShareBudgets) > 0:
		return invalid("budget", "%s has no common budget %.64s; for a tenant's own budget, name the tenant with share",
			name, t.Budget)
	case !found:
		return invalid("budget", "%s has no budget %.64s", name, t.Budget)
	case t.Amount < 0 && b.Window == "":
		return invalid("amount", "%s is a rate, and only the top-up of a quota can be taken back", t.Budget)
	}
	return nil
}

// shortfall says why only a part of the amount was applied.
func (t TopUp) shortfall(added int64, b BudgetStatus) string {
	if t.Amount < 0 {
		return fmt.Sprintf("took back only %d of %d, because this period has no more top-ups", -added, -t.Amount)
	}
	return fmt.Sprintf("added only %d of %d, because %s holds at most %d", added, t.Amount, b.Name, b.Capacity())
}
