package semaphore

import (
	"cmp"
	"maps"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/storage"
)

// Balances are set from outside in two ways: a loss of data empties them, and an operator fills them. topup.go
// adds an amount instead.

// EmptyBudgets is for a state that may lack recent grants: rates refill from zero, and quotas are empty until Refill or
// their next window. So are those that are defined within an hour. The keys of top-ups are forgotten.
func (s *State) EmptyBudgets() {
	s.ledger.Empty(s.ownBalances)
	s.dropAllTopUpKeys()
	for _, t := range s.templates.list {
		s.setTemplateLoss(t, s.recentLoss())
	}
	s.semaphores.Scan(func(_ string, sem *semaphore) bool {
		sem.dataLossUnix = s.recentLoss() // Empty has marked the record
		return true
	})
	s.markAllPending()
	s.servePending()
}

// recentLoss returns the date of a loss of data that a new definition has to reckon with, or 0.
func (s *State) recentLoss() int64 {
	if s.ledger.Emptied == 0 || s.now >= s.ledger.Emptied+budget.LossKept || s.format < storage.FormatLossDates {
		return 0
	}
	date, _ := s.ledger.Date(s.now)
	return date - int64((s.now-s.ledger.Emptied)/time.Second)
}

// sharesBeginEmpty reports whether a new share of a definition would find a quota empty, after a loss of data at a
// date; 0: none.
func (s *State) sharesBeginEmpty(d *Definition, lost int64) bool {
	for _, budgets := range d.LimitsOrNone().ShareBudgets {
		if empty := s.ledger.BeginsEmpty(budgets, lost); empty || lost == 0 {
			return empty
		}
	}
	return false
}

// describeTemplate returns a copy of a template that says whether its quotas are emptied, and what it has observed.
func (s *State) describeTemplate(t Template) Template {
	t.Observed = s.templates.observed[t.Pattern].Observation(s.now)
	t.Emptied = s.ledger.BeginsEmpty(t.Definition.LimitsOrNone().Budgets, t.Lost) ||
		s.sharesBeginEmpty(&t.Definition, t.Lost)
	return t
}

func (s *State) setTemplateLoss(t *Template, date int64) {
	if t.Lost != date {
		t.Lost = date
		s.changes.set(templatePrefix+t.Pattern, s.encoder.Encode(t))
	}
}

// Refill says which balances to fill. The zero value: all of a semaphore and of its shares.
type Refill struct {
	// Budget limits the refill to the budgets with this name.
	Budget string
	// Share limits the refill to the budgets of this share. It takes the same forms as TopUp.Share.
	Share string
	// Common limits the refill to the common budgets, so that none of any share is filled. It must not be set with
	// Share.
	Common bool
}

// check returns ErrInvalid if f would fill nothing of a semaphore or template.
func (f Refill) check(name string, d *Definition) error {
	budgets := d.AllBudgets
	if f.Common {
		budgets = maps.All(d.LimitsOrNone().Budgets)
	} else if f.Share != "" {
		budgets = maps.All(d.BudgetsOf(f.Share))
	}
	found := false
	for budget := range budgets {
		found = found || f.covers(budget)
	}
	switch {
	case len(f.Share) > shareNameMax:
		return shareTooLong(f.Share)
	case f.Common && f.Share != "":
		return invalid("common", "must not be given with share: fill either the common budgets or those of a tenant")
	case found:
		return nil
	case f.Common:
		return invalid("budget", "%s has no common budget %s", name, cmp.Or(f.Budget, "to fill"))
	case f.Share != "":
		return invalid("share", "the tenant %q of %s has no budget %s", f.Share, name, cmp.Or(f.Budget, "of its own"))
	}
	return invalid("budget", "%s has no budget %s", name, cmp.Or(f.Budget, "to fill"))
}

func (f Refill) covers(budget string) bool { return f.Budget == "" || f.Budget == budget }

// endsLoss reports whether f fills each quota of a definition, or without quotas each rate: then also those not in use
// now.
func (f Refill) endsLoss(d *Definition) bool {
	if f.Common && len(d.LimitsOrNone().ShareBudgets) > 0 {
		return false
	}
	quotas := false
	all := true
	for name, b := range d.AllBudgets {
		if b.Window != "" && !f.covers(name) {
			return false
		}
		quotas = quotas || b.Window != ""
		all = all && f.covers(name)
	}
	return f.Share == "" && (quotas || all)
}

// Refill fills budgets of a semaphore, cancels their debt, and brings the windows of all quotas back from the future. A
// backoff goes on. Errors are ErrUnknownSemaphore, ErrInvalid if there is no such budget, and ErrTooMany for an unused
// name of a template.
func (s *State) Refill(now time.Duration, name string, f Refill) (Semaphore, error) {
	s.Expire(now)
	sem, err := s.findOrCreate(name, "")
	if err == nil {
		err = f.check(name, &sem.def)
	}
	if err != nil {
		return Semaphore{}, err
	}
	s.rewindCalendar()
	s.refill(sem, f)
	s.servePending()
	return s.inspect(sem), nil
}

// RefillTemplate is Refill for all semaphores of a template. Errors are ErrUnknownTemplate and ErrInvalid.
func (s *State) RefillTemplate(now time.Duration, pattern string, f Refill) (Template, error) {
	s.Expire(now)
	defer s.servePending()
	t, err := s.Template(pattern)
	if err = cmp.Or(err, f.check(pattern, &t.Definition)); err != nil {
		return Template{}, err
	}
	if i, _ := s.templates.find(pattern); f.endsLoss(&t.Definition) {
		s.setTemplateLoss(s.templates.list[i], 0)
	}
	s.rewindCalendar()
	s.semaphores.Scan(func(_ string, sem *semaphore) bool {
		s.applyTemplates(sem)
		if sem.template == pattern {
			s.refill(sem, f)
		}
		return true
	})
	for key, b := range s.ledger.Range("", "") {
		name, _, ofShare := strings.Cut(key, shareSeparator)
		if f.Common && ofShare {
			continue
		}
		if s.TemplateOf(name) == pattern && (f.Share == "" || key == s.listedShareKey(name, &t.Definition, f.Share)) {
			b.Fill(f.Budget)
		}
	}
	return s.Template(pattern)
}

func (s *State) refill(sem *semaphore, f Refill) {
	if f.endsLoss(&sem.def) {
		sem.dataLossUnix = 0 // The Fill below marks the record.
	}
	switch {
	case f.Common:
		sem.budgets.Fill(f.Budget)
	case f.Share == "":
		sem.budgets.Fill(f.Budget)
		for _, b := range s.ledger.Range(shareKey(sem.name, ""), "") {
			b.Fill(f.Budget)
		}
	default:
		s.listedShareBalance(sem, f.Share).Fill(f.Budget)
	}
	s.balanceChanged(sem)
}

// balanceChanged has the waiters looked at again, after an operator has changed a balance of a semaphore or its shares.
func (s *State) balanceChanged(sem *semaphore) {
	s.updateShareCandidates(sem)
	sem.throttled = throttling{}
	s.updateReservations(sem)
	s.markPending(sem)
}
