package semaphore

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/shellword"
)

// A request may name a rate, as it may name a limit. But a different rate replaces the old one, because a program's old
// and new callers run side by side during a deployment. The balance stays, so a change hands out no tokens.
//
// Say sms has 10/h, and 3 tokens left. Its creator names 100/h: sms still has 3 tokens, and refills faster from now on.
// The creator names 10/h,burst=2: sms has 2 tokens. Another user who names any other rate gets ErrLimitMismatch.
// definition_rate_overlap.go says what happens if a replaced rate is named again.

// replacementPause is the shortest time between two replacements of a rate or a limit while more than itemsPerSlice
// requests wait. A replacement may walk the queue, so one caller could otherwise stall the leader by alternating.
const replacementPause = time.Second

// definedByCallers reports whether sem has its definition from requests, and not from an operator or a template.
func (sem *semaphore) definedByCallers() bool {
	return !sem.declared && sem.template == "" && !sem.ownerless()
}

// hasCallersRate reports whether requests have given sem a rate.
func (sem *semaphore) hasCallersRate() bool { return sem.definedByCallers() && sem.def.HasBudgets() }

// hasOnlyCallersRate reports whether requests have given sem a rate, and no limit. LimitMax counts as no limit.
func (sem *semaphore) hasOnlyCallersRate() bool {
	return sem.hasCallersRate() && sem.def.Limit == LimitMax
}

// hasRatesOf reports whether a names exactly the rates that requests have given sem.
func (sem *semaphore) hasRatesOf(a *Acquire) bool {
	if sem.hasAddedRates() {
		rates := sem.added.Rates
		return a.Rate != nil && sameRate(rates[0], *a.Rate) && sameRates(rates[1:], a.LongerRates)
	}
	budgets := sem.def.LimitsOrNone().Budgets
	if !sem.definedByCallers() || len(budgets) != a.rateCount() {
		return false
	}
	for i := range len(budgets) {
		if !sameRate(budgets[rateBudgetName(i)], *a.rateAt(i)) {
			return false
		}
	}
	return true
}

// ownsRates reports whether a user may add, replace and refill the rates that requests give sem.
func (sem *semaphore) ownsRates(by *Holder) bool {
	if sem.hasAddedRates() {
		return by.Principal == sem.added.Owner && by.Realm == sem.added.OwnerRealm
	}
	return !sem.definedByCallers() || (by.Principal == sem.creator && by.Realm == sem.creatorRealm)
}

// rateBalance returns the balance that has the rates which requests have given sem, if there are any.
func (sem *semaphore) rateBalance() *budget.Balance {
	if sem.hasAddedRates() {
		return &sem.added.balance
	}
	return &sem.budgets
}

// planRates returns the rates that requests have given sem after a, and their history. Each is nil if it stays as it
// is. planRates changes nothing.
func (s *State) planRates(sem *semaphore, a *Acquire) (rates []Budget, history rateHistory, err *Error) {
	if a.Rate == nil || (sem.hasRatesOf(a) && !sem.rateHistory.overlaps()) {
		return nil, nil, nil
	}
	current, named := sem.named().Rates, a.rates()
	isForeign := func(b Budget) bool {
		return !slices.ContainsFunc(current, func(inForce Budget) bool { return sameRate(inForce, b) })
	}
	switch isOwner := sem.ownsRates(&a.Holder); {
	case current != nil && a.Arrival != 0: // The rate of a waiter that comes back may be older than the current one.
		return nil, nil, nil
	case !isOwner && slices.ContainsFunc(named, isForeign):
		return nil, nil, sem.rateMismatch()
	case current == nil:
		return named, nil, nil
	case !isOwner || s.now < sem.queue.rateKeptUntil:
		return nil, nil, nil
	}
	history = sem.rateHistory.after(s.now, current, named)
	rates = history.inForce()
	switch {
	case len(rates) > BudgetsMax:
		return nil, nil, tooManyRates(sem)
	case sameRates(rates, current):
		return nil, history, nil
	}
	return rates, history, nil
}

func tooManyRates(sem *semaphore) *Error {
	return invalid("rate", "would give %s more than %d budgets; name fewer rates", sem.name, BudgetsMax)
}

// noteRates enters the rates of a in the history of its semaphore, which callers define. Call it before create.
func (s *State) noteRates(a *Acquire) {
	if sem, exists := s.semaphores.Get(a.Wants[0].Semaphore); exists && sem.definedByCallers() {
		_, history, _ := s.planRates(sem, a)
		s.setRateHistory(sem, history)
	}
}

// setRateHistory applies a history from planRates, which may be nil.
func (s *State) setRateHistory(sem *semaphore, history rateHistory) {
	if history != nil {
		sem.rateHistory = history
		sem.memory.Resize(s.footprint(sem))
		s.setAlarm(&sem.alarm, history.nextExpiry())
	}
}

// revised returns sem, which callers have defined, if a leaves its definition alone. Otherwise it returns a preview
// with the rates or the limit of a. The request is checked against that preview before create applies it.
func (s *State) revised(sem *semaphore, a *Acquire) (*semaphore, *Error) {
	setsLimit := (isLimit(a.Limit) && sem.hasOnlyCallersRate()) || s.replacesLimit(sem, a, sem.def.Limit)
	rates, _, err := s.planRates(sem, a)
	if err != nil {
		return nil, err
	}
	if !setsLimit && rates == nil {
		return sem, nil
	}
	d := sem.def
	if setsLimit {
		d.Limit = a.Limit
	}
	if rates != nil {
		d = withRates(d, rates)
	}
	if rates != nil && !sem.def.HasBudgets() {
		if err := s.makeRoomForRate(a, sem); err != nil {
			return nil, err
		}
	}
	return s.newSemaphore(sem.name, d), nil
}

// rateMismatch returns the error for a user who names another rate than that of sem, and does not own it.
func (sem *semaphore) rateMismatch() *Error {
	current := "no rate"
	if rates := sem.named().Rates; rates != nil {
		current = "the rate " + ratesText(rates)
	}
	return &Error{
		Kind:      ErrLimitMismatch.Kind,
		Field:     "rate",
		Semaphore: sem.name,
		Detail: fmt.Sprintf("%s has %s, and only the user who created it may name another; leave the rate out, "+
			"or see /docs/rates#rates-that-requests-name", sem.name, current),
	}
}

// applyRevision gives sem the definition d, which revised has made. Replacing a rate or a limit keeps the revision.
// Otherwise callers that alternate between two would make every conditional change of an operator fail.
func (s *State) applyRevision(sem *semaphore, d Definition) {
	if isLimit(d.Limit) != isLimit(sem.def.Limit) || d.HasBudgets() != sem.def.HasBudgets() {
		sem.rev++
	}
	sem.budgets.Inherit(inheritedBuckets(&sem.budgets, d.LimitsOrNone().Budgets))
	s.redefineForRequests(sem, d, nil /* added */)
}

// setRates replaces the rates that requests have given sem.
func (s *State) setRates(sem *semaphore, rates []Budget) {
	if sem.definedByCallers() {
		s.applyRevision(sem, withRates(sem.def, rates))
		return
	}
	n := sem.added.Named
	n.Rates = rates
	s.redefineForRequests(sem, sem.def, s.newAdditions(sem, &sem.def, n, sem.addedBalance()))
}

// redefineForRequests is redefineWith for a change that any request may cause.
func (s *State) redefineForRequests(sem *semaphore, d Definition, added *additions) {
	if sem.queue.len() > itemsPerSlice {
		sem.queue.rateKeptUntil = s.now + replacementPause
	}
	s.redefineWith(sem, d, added)
}

// declarationAdvice returns the command that makes sem, which has a rate from callers, also count these costs. It
// returns "" if they cannot be the names of budgets. The command makes a template, because permitd create fails while
// the name exists, and permitd edit fails once the name is forgotten.
func (sem *semaphore) declarationAdvice(names []string, cost map[string]int64) string {
	rate := sem.def.Limits.Budgets[rateBudget]
	args := []string{"--rate", ratesText(RatesOf(&sem.def))}
	if len(sem.def.Limits.Budgets) > 1 {
		args[1] = shellword.Quote(args[1]) // A shell would split the list at its semicolons.
	}
	if sem.def.Limit < LimitMax {
		args = append(args, "--limit", strconv.Itoa(sem.def.Limit))
	}
	budgets := maps.Clone(sem.def.Limits.Budgets)
	for _, name := range names {
		b := rate
		for b.Capacity() < cost[name] { // The rate was not meant for this cost, and would refuse it.
			b = Budget{Amount: 1000 * b.Capacity(), Per: b.Per}
		}
		budgets[name] = b
		args = append(args, "--budget", name+"="+rateText(b))
	}
	if budget.Validate("cost", budgets) != nil {
		return ""
	}
	return fmt.Sprintf("; to count other costs, declare budgets with your own amounts, as in `permitd template put NAME %s`",
		strings.Join(args, " "))
}

// zeroUnits shortens a duration such as 1h0m0s to 1h.
var zeroUnits = strings.NewReplacer("h0m0s", "h", "m0s", "m")

// rateText writes a rate as requests and flags take it.
func rateText(b Budget) string {
	period := zeroUnits.Replace(b.Per.String())
	if b.Capacity() == b.Amount {
		return fmt.Sprintf("%d/%s", b.Amount, period)
	}
	return fmt.Sprintf("%d/%s,burst=%d", b.Amount, period, b.Burst)
}
