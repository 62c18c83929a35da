package semaphore

import (
	"cmp"
	"time"

	"github.com/permitd/permitd/engine/internal/storage"
)

// pauseOf returns the Pause of d, which replaces old. A pause that goes on stays as it was, unless d gives a new
// reason.
func (s *State) pauseOf(d, old *Definition, at time.Time, by string) Pause {
	switch {
	case !d.Paused || s.format < storage.FormatPauseDetails:
		return Pause{}
	case old.Paused && (d.Pause.Reason == "" || d.Pause.Reason == old.Pause.Reason):
		return old.Pause
	}
	return Pause{Reason: d.Pause.Reason, By: by, At: at.UnixMilli()}
}

// SetPaused pauses or resumes one name of a template, used or not, which goes on following the template in all else. A
// pause lasts until the name is resumed. A name that is resumed under a paused template is exempt from that pause, but
// not from the next.
//
// ok is false, and nothing changes, if no template defines the name, or if it exists and the format is below 4: Put
// does it then. Errors are ErrInvalid, ErrRevMismatch, ErrUpgradeRequired and that of the memory quota.
func (s *State) SetPaused(
	now time.Duration, at time.Time, name string, paused bool, c Condition, by string,
) (_ Semaphore, ok bool, _ error) {
	return s.SetPausedWith(now, at, name, paused, "", c, by)
}

// SetPausedWith is SetPaused with a reason for the pause.
func (s *State) SetPausedWith(
	now time.Duration, at time.Time, name string, paused bool, reason string, c Condition, by string,
) (_ Semaphore, ok bool, _ error) {
	s.Expire(now)
	sem, exists := s.findOrReload(name)
	if !exists {
		sem = s.fromTemplate(name)
	}
	if sem == nil || sem.template == "" || (exists && s.format < storage.FormatOwnPause) {
		return Semaphore{}, false, nil
	}
	if exists && sem.def.Paused == paused && sem.changedBy == by && c.ledTo(sem.rev, s.firstRev(name)) {
		return s.inspect(sem), true, nil
	}
	err := cmp.Or(
		ValidName(name),
		c.check("semaphore", name, sem.rev),
		s.needsFormat(storage.FormatOwnPause, "pausing an unused name"),
	)
	if err != nil {
		return Semaphore{}, false, err
	}
	if !exists {
		if err := s.memory.CheckMemory(by, s.footprint(sem)); err != nil {
			return Semaphore{}, false, err
		}
		sem.creator = by
		s.add(sem)
	}
	pause := s.pauseOf(&Definition{Paused: paused, Pause: Pause{Reason: reason}}, &sem.def, at, by)
	becomesOwnPause := paused && sem.ownPause == nil // It then outlasts a pause of the template.
	if sem.def.Paused != paused || becomesOwnPause || pause != sem.def.Pause {
		sem.rev++
		sem.ownPause = &paused
		s.indexException(sem)
		sem.changedAt = at
		sem.changedBy = by
		sem.usedAt = s.now
		d := s.inherited(sem, s.templates.match(name))
		d.Paused, d.Pause = paused, pause
		s.redefine(sem, d)
		s.Expire(now)
	}
	return s.inspect(sem), true, nil
}

// inherited returns the definition that a template gives a semaphore, and ends an exemption from a pause that is over.
// t may be nil.
func (s *State) inherited(sem *semaphore, t *Template) Definition {
	d := sem.def
	if t != nil {
		d = t.Definition
	}
	switch {
	case sem.ownPause == nil:
	case *sem.ownPause || (t != nil && d.Paused):
		d.Paused, d.Pause = *sem.ownPause, sem.def.Pause
	default:
		sem.ownPause = nil
		s.indexException(sem)
		s.markSemaphoreDirty(sem)
	}
	return d
}

// needed reports whether a semaphore has something that its template could not make again, balances aside.
func (sem *semaphore) needed() bool {
	return sem.busy() || sem.ownPause != nil || len(sem.promotions) > 0
}
