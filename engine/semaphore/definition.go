package semaphore

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/definition"
)

// Put declares a semaphore, or changes its definition to d as a whole. The same definition again changes nothing, and a
// conditional change that is repeated is answered as it was first. A name that follows a template counts as absent and
// as created, whether or not it is in use.
func (s *State) Put(
	now time.Duration, at time.Time, name string, d Definition, c Condition, by string,
) (result Semaphore, created bool, err error) {
	s.Expire(now)
	if err := cmp.Or(ValidName(name), d.Validate()); err != nil {
		return Semaphore{}, false, err
	}
	d = d.WithDefaults()
	sem, added := s.findOrPreview(name)
	if err := s.storable(&d); err != nil {
		return Semaphore{}, false, err
	}
	if sem == nil {
		if err := c.check("semaphore", name, 0); err != nil {
			return Semaphore{}, false, err
		}
		d.Pause = s.pauseOf(&d, &Definition{}, at, by)
		sem = s.newSemaphore(name, d)
		if err := s.memory.CheckMemory(by, s.footprint(sem)); err != nil {
			return Semaphore{}, false, err
		}
		sem.declared = true
		sem.changedAt = at
		sem.changedBy = by
		sem.creator = by
		s.add(sem)
		return s.inspect(sem), true, nil
	}

	sem.usedAt = s.now
	d.Pause = s.pauseOf(&d, &sem.def, at, by)
	same := sem.declared && definition.Equal(sem.def, &d)
	if same && sem.changedBy == by {
		// This may repeat the call that made the present revision. A name that was declared over a template has no
		// known first revision.
		declaredOverTemplate := c.IfAbsent && s.templates.match(name) != nil
		if declaredOverTemplate || c.ledTo(sem.rev, s.firstRev(name)) {
			return s.inspect(sem), c.IfAbsent, nil
		}
	}
	created = sem.template != ""
	c.IfAbsent = c.IfAbsent && !created
	if err := c.check("semaphore", name, sem.rev); err != nil {
		return Semaphore{}, false, err
	}
	if same {
		return s.inspect(sem), false, nil
	}
	if !added {
		if err := s.memory.CheckMemory(by, 2*len(name)+definitionFootprint(&d)); err != nil {
			return Semaphore{}, false, err
		}
		sem.creator = by
		s.add(sem)
	}
	if created && sem.budgets.FullAt() <= s.now { // It has spent nothing, so its new budgets begin full.
		sem.budgets = budget.Balance{OnChange: sem.budgets.OnChange}
	}
	if !sem.declared {
		sem.declared = true
		sem.template = ""
		sem.orphaned = false
		sem.ownPause = nil
		s.indexException(sem)
		sem.created.Release()
		s.referTo(sem, nil)
	}
	sem.rev++
	sem.changedAt, sem.changedBy = at, by
	s.redefine(sem, d)
	s.Expire(now)
	return s.inspect(sem), created, nil
}

// storable returns ErrUpgradeRequired if a leader of the present format would drop a part of a definition, or fail to
// run it.
func (s *State) storable(d *Definition) error {
	return s.needsFormat(definition.FormatOf(d))
}

// redefine changes the definition under those who hold and wait. Who can never be served any more is refused, since
// nobody behind it would be. It looks at each waiter only if that may be so, or if the shares are ordered anew.
func (s *State) redefine(sem *semaphore, d Definition) {
	old := sem.def
	hasCommonBudgets := len(d.LimitsOrNone().Budgets) > 0
	reorderShares := sem.shares != nil && sem.shares.hasCommonBudgets() != hasCommonBudgets
	regroup := d.ShareBy != old.ShareBy || reorderShares
	var present, away []entry
	if regroup {
		present, away = sem.queue.present.Items(), sem.queue.away.Items()
		for _, e := range slices.Concat(present, away) {
			s.dequeue(e.r)
		}
	}
	sem.def = d
	sem.ownCosts = nil
	sem.editedInBatch = s.Batch() + 1
	sem.observed = s.counterFor(sem.observed, d.ObserveOnly && sem.template == "")
	sem.memory.Resize(s.footprint(sem))
	sem.pool.Define(d.LimitsOrNone().Slots, d.LimitsOrNone().DisabledSlots)
	s.defineBudgets(sem)
	if regroup {
		s.recountShares(sem, d.ShareBy != old.ShareBy)
	} else if d.ShareMax != old.ShareMax ||
		!maps.Equal(d.LimitsOrNone().ShareOverrides, old.LimitsOrNone().ShareOverrides) {
		for _, r := range sem.holders.Values() { // Only a share that has permits can be at its cap.
			s.countShare(sem, r, 0)
		}
	}
	for i, e := range slices.Concat(present, away) {
		e.r.permits(sem).Share = shareName(&d, &e.r.lease.Holder, e.r.attributes)
		e.r.waiter.turn = turn{}
		if !s.rejectHopeless(sem, e.r) {
			s.enqueue(e.r, i >= len(present))
		}
	}
	if sem.queue != emptyQueue && !sem.meetsDemand() {
		sem.queue.demand = demand{}
		for _, e := range sem.queue.list(sem.queue.len()) {
			if !s.rejectHopeless(sem, e.r) {
				sem.queue.demand.add(e.r, slices.Index(e.r.semaphores, sem))
			}
		}
	}
	s.reviseBudgets(sem, old.LimitsOrNone())
	for _, p := range sem.promotions {
		if p.r != nil && p.r.state == stateAway { // What it reserves, and whom that holds back, may have changed.
			s.requeue(p.r, p)
		}
	}
	if d.ObserveOnly != old.ObserveOnly {
		s.updateShareCandidates(sem)
	}
	s.markSemaphoreDirty(sem) // defineBudgets has marked the usage record, which also has the idle slots.
	s.updateReservations(sem)
	s.markPending(sem)
	s.setAlarm(&sem.alarm, s.now)
}

// reviseBudgets is the part of redefine for what depends on budgets: reservations, tags and the balances of shares.
func (s *State) reviseBudgets(sem *semaphore, old *Limits) {
	l := sem.def.LimitsOrNone()
	if sem.closed() || !maps.Equal(l.Budgets, old.Budgets) {
		s.reviseReservations(sem)
	}
	if sem.shares != nil {
		maps.DeleteFunc(sem.shares.scarce, func(name string, _ bool) bool { return l.Budgets[name] == Budget{} })
	}
	if !maps.EqualFunc(l.ShareBudgets, old.ShareBudgets, maps.Equal) {
		s.ledger.Redefine()
		s.updateShareCandidates(sem)
	}
}

// rejectHopeless rejects r if a semaphore can never serve it, and reports that.
func (s *State) rejectHopeless(sem *semaphore, r *request) bool {
	err := cmp.Or(
		sem.unservable(r.permits(sem), len(r.semaphores) > 1),
		sem.unaffordable(r.permits(sem).Share, r.waiter.cost, false),
	)
	if err != nil {
		s.reject(r, err)
	}
	return err != nil
}

// Delete removes a semaphore. With breaking, leases of it end as well; else they are a reason for ErrInUse. Without
// breaking, a declared one that a template matches goes back to that template instead, with its leases, waiters and
// balances.
func (s *State) Delete(now time.Duration, name string, c Condition, breaking bool) error {
	s.Expire(now)
	defer s.servePending()
	sem, added := s.findOrPreview(name)
	if sem == nil {
		return unknownSemaphore(name)
	}
	if err := (Condition{IfRev: c.IfRev}).check("semaphore", name, sem.rev); err != nil || !added {
		return err
	}
	hasState := func() bool { return sem.busy() || sem.budgets.FullAt() > s.now || s.firstShareBalance(name) != nil }
	if sem.declared && !breaking && hasState() && s.templates.match(name) != nil {
		sem.declared = false
		s.indexException(sem)
		sem.generation = -1
		sem.created = s.created.Charge(sem.creator, 1)
		s.applyTemplates(sem)
		return nil
	}
	if sem.ends.Len() > 0 && !breaking {
		return &Error{
			Kind:      ErrInUse.Kind,
			Semaphore: name,
			Detail:    fmt.Sprintf("%s is in use; release its leases first, or delete it with break=true", name),
		}
	}
	for _, e := range sem.queue.list(sem.queue.len()) {
		s.reject(e.r, unknownSemaphore(name))
	}
	for _, e := range sem.ends.Items() {
		s.endLease(e.r, EndDeleted)
	}
	for _, e := range sem.cool.Items() {
		s.endCooldown(e.r, sem)
	}
	s.dropShareBalances(sem)
	s.retireRev(name, sem.rev)
	s.drop(sem)
	return nil
}

func unknownSemaphore(name string) *Error {
	return &Error{
		Kind:      ErrUnknownSemaphore.Kind,
		Semaphore: name,
		Detail:    fmt.Sprintf("there is no semaphore %s; declare it, or name a limit to create it", name),
	}
}
