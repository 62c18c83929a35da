package semaphore

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// A request may name a rate, as it may name a limit. But a different rate replaces the old one, because a program's old
// and new callers run side by side during a deployment. The balance stays, so a change hands out no tokens.
//
// Say sms has 10/h, and 3 tokens left. Its creator names 100/h: sms still has 3 tokens, and refills faster from now on.
// The creator names 10/h,burst=2: sms has 2 tokens. Another user who names any other rate gets ErrLimitMismatch.

// rateBudget is the name of the budget that Acquire.Rate defines.
const rateBudget = "requests"

// replacementPause is the shortest time between two replacements of a rate while more than itemsPerSlice requests wait.
// A replacement may walk the queue, so one caller could otherwise stall the leader by alternating between two rates.
const replacementPause = time.Second

// A program that checks 10/day and then 50/s under one name gets neither, because each rate replaces the other. One
// replacement looks like a deployment. So the leader remembers the replaced rates, and warns when one of them is back.
const (
	// replacedRateKept is how long a replaced rate is remembered. It covers a job that runs once an hour.
	replacedRateKept = 2 * time.Hour
	// replacedRatesMax bounds State.replacedRates. When that is full, it starts again empty.
	replacedRatesMax = 1000

	alternatingRatesWarning = "requests alternate between rates under one name, but a name has one rate, so each " +
		"replaces the other; unless a deployment causes this, give each rate a name of its own"
)

// namedRate is a rate that a semaphore has had.
type namedRate struct {
	semaphore     string
	amount, burst int64
	per           time.Duration
}

// validateRate is the part of Validate that concerns Rate.
func (a *Acquire) validateRate() error {
	switch {
	case a.Rate == nil:
		return nil
	case len(a.Wants) > 1:
		return invalid("rate", "is for one semaphore; to use several together, declare their rates and leave it out")
	case !budget.IsPlainRate(*a.Rate):
		return invalid("rate", "must be an amount of 1 to 2^53 per 1ms to 366d, with a burst of at most 2^53")
	}
	return nil
}

// withRate returns d with its defaults, and with the rate of a if a names one.
func (a *Acquire) withRate(d Definition) Definition {
	if a.Rate != nil {
		d.Limits = &Limits{Budgets: map[string]Budget{rateBudget: *a.Rate}}
	}
	return d.WithDefaults()
}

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

// differsInRate reports whether a asks to add a rate to sem or to replace it. A waiter that comes back does not ask for
// a replacement, since its rate may be older than the current one.
func (sem *semaphore) differsInRate(a *Acquire) bool {
	if a.Rate == nil {
		return false
	}
	current, hasRate := sem.def.LimitsOrNone().Budgets[rateBudget]
	same := a.Rate.Amount == current.Amount && a.Rate.Per == current.Per && a.Rate.Capacity() == current.Capacity()
	return !hasRate || (!same && a.Arrival == 0)
}

// revised returns sem, which callers have defined, if a leaves its definition alone. Otherwise it returns a preview
// with the rate or the first limit of a. The request is checked against that preview before create applies it.
func (s *State) revised(sem *semaphore, a *Acquire) (*semaphore, *Error) {
	setsLimit := a.Limit != 0 && a.Limit != LimitMax && sem.hasOnlyCallersRate()
	setsRate := sem.differsInRate(a)
	isCreator := a.Holder.Principal == sem.creator && a.Holder.Realm == sem.creatorRealm
	if setsRate && !isCreator {
		return nil, sem.rateMismatch()
	}
	setsRate = setsRate && s.now >= sem.queue.rateKeptUntil
	if !setsLimit && !setsRate {
		return sem, nil
	}
	d := sem.def
	if setsLimit {
		d.Limit = a.Limit
	}
	if setsRate {
		d = a.withRate(d)
	}
	if !sem.def.HasBudgets() {
		if err := s.makeRoomForRate(a); err != nil {
			return nil, err
		}
	}
	return s.newSemaphore(sem.name, d), nil
}

// rateMismatch returns the error for a user who names another rate than that of sem, and is not its creator.
func (sem *semaphore) rateMismatch() *Error {
	current := "no rate"
	if b, ok := sem.def.LimitsOrNone().Budgets[rateBudget]; ok {
		current = fmt.Sprintf("the rate %d/%v,burst=%d", b.Amount, b.Per, b.Capacity())
	}
	return &Error{
		Kind:      ErrLimitMismatch.Kind,
		Field:     "rate",
		Semaphore: sem.name,
		Detail: fmt.Sprintf("%s has %s, and only the user who created it may name another; leave the rate out, "+
			"or see /docs/rates#naming-the-rate-in-a-request", sem.name, current),
	}
}

// makeRoomForRate is admitRate, but forgets one of the user's idle names with a rate if that avoids the error.
func (s *State) makeRoomForRate(a *Acquire) *Error {
	err := s.admitRate(a)
	if err == nil {
		return nil
	}
	idle := s.firstForgettable(a, true /* hasRate */)
	if idle == nil {
		return err
	}
	s.drop(idle)
	return nil
}

// admitRate returns an error if a would give a name its first rate, and the user's names with a rate fill half of the
// room already. Such names often come from outside, as addresses do, and cannot be dropped until they have refilled.
// So a flood of them must leave room for locks.
func (s *State) admitRate(a *Acquire) *Error {
	if a.Rate == nil {
		return nil
	}
	used := s.rateRoomUsedBy(a.Holder.Principal)
	if used >= rateRoomReported {
		s.namedRateAt[a.Holder.Principal] = s.now
	}
	if used < 1 {
		return nil
	}
	return &Error{
		Kind: ErrTooMany.Kind,
		Detail: "your user's names with a rate fill half of the room for semaphores, " +
			"so no further name can get a rate; many names need a template, see /docs/semaphores#templates",
	}
}

// rateRoomUsedBy returns which fraction of its room for names with a rate a user has taken. That room is half
// of the limit of semaphores, and half of the memory.
func (s *State) rateRoomUsedBy(user string) float64 {
	used := float64(s.rateNames.UsedBy(user)) / float64(s.created.Limit)
	if s.memory.Limit > 0 {
		used = max(used, float64(s.rateMemory.UsedBy(user))/float64(s.memory.Limit))
	}
	return 2 * used
}

// rateRoomReported is the fraction from which RateRoomUsed reports a user.
const rateRoomReported = 0.5

// RateRoomUsed returns, by user, the used fraction of the room for names that get their rate from a request. From 1 on,
// the user's new names are refused with ErrTooMany, unless an idle one can be forgotten. A user is listed only with at
// least 0.5, and only for an hour after naming a rate for a new name.
func (s *State) RateRoomUsed(now time.Duration) map[string]float64 {
	byUser := map[string]float64{}
	for user, at := range s.namedRateAt {
		used := s.rateRoomUsedBy(user)
		if used >= rateRoomReported && now-at < time.Hour {
			byUser[user] = used
		} else {
			delete(s.namedRateAt, user)
		}
	}
	return byUser
}

// IsTransient reports whether a name has a rate from a request, or has no semaphore at all. Such names come and go
// quickly, for example one for each visitor of a site.
func (s *State) IsTransient(name string) bool {
	sem, ok := s.semaphores.Get(name)
	return !ok || sem.hasCallersRate()
}

// applyRevision gives sem the definition d, which revised has made. Replacing a rate keeps the revision. Otherwise
// callers that alternate between two rates would make every conditional change of an operator fail.
func (s *State) applyRevision(sem *semaphore, d Definition) {
	if d.Limit != sem.def.Limit || !sem.def.HasBudgets() {
		sem.rev++
	}
	if sem.queue.len() > itemsPerSlice {
		sem.queue.rateKeptUntil = s.now + replacementPause
	}
	sem.usedAt = s.now
	s.redefine(sem, d)
}

// noteReplacement remembers the rate that preview is about to replace, if any. It reports whether the new or the old
// rate was replaced a short time ago. The old rate can be back because the name was forgotten and created again.
func (s *State) noteReplacement(preview *semaphore) (alternates bool) {
	sem, exists := s.semaphores.Get(preview.name)
	if !exists || !sem.hasCallersRate() {
		return false
	}
	old, next := sem.namedRate(), preview.namedRate()
	if old == next {
		return false
	}
	alternates = s.now < max(s.replacedRates[old], s.replacedRates[next])
	if len(s.replacedRates) >= replacedRatesMax {
		clear(s.replacedRates)
	}
	s.replacedRates[old] = s.now + replacedRateKept
	return alternates
}

func (sem *semaphore) namedRate() namedRate {
	b := sem.def.LimitsOrNone().Budgets[rateBudget]
	return namedRate{semaphore: sem.name, amount: b.Amount, burst: b.Capacity(), per: b.Per}
}

// declarationAdvice returns the command that makes sem, which has a rate from callers, also count these costs. It
// returns "" if they cannot be the names of budgets. The command makes a template, because permitd create fails while
// the name exists, and permitd edit fails once the name is forgotten.
func (sem *semaphore) declarationAdvice(names []string, cost map[string]int64) string {
	rate := sem.def.Limits.Budgets[rateBudget]
	args := []string{"--rate", rateText(rate)}
	if sem.def.Limit < LimitMax {
		args = append(args, "--limit", strconv.Itoa(sem.def.Limit))
	}
	budgets := map[string]Budget{rateBudget: rate}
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

// rateText writes a rate as requests and flags take it.
func rateText(b Budget) string {
	if b.Capacity() == b.Amount {
		return fmt.Sprintf("%d/%v", b.Amount, b.Per)
	}
	return fmt.Sprintf("%d/%v,burst=%d", b.Amount, b.Per, b.Burst)
}
