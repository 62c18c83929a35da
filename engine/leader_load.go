package engine

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// raiseFences makes a new leader's fences grow even if the store was replaced by an empty or an older one. It raises
// the stored fence to the nodes' Unix time, counted in 2^21 steps a second, and returns the term for State.Load.
//
// After a cold start, which may have lost the last fence, fences also begin no lower than term<<21. Other leaderships
// get the term 0, because quick elections push terms ahead of the clock.
func (l *leader) raiseFences() (term int64) {
	const fencesPerSecond = 1 << 21
	now := l.leadership.Time()
	fenceByClock := now.Unix()*fencesPerSecond + int64(now.Nanosecond())*fencesPerSecond/int64(time.Second)
	stored, _ := strconv.ParseInt(l.values["fence"], 10, 64) // A missing fence counts as 0.
	l.values["fence"] = strconv.FormatInt(max(stored, fenceByClock), 10)
	if l.leadership.Why() == "cold_start" {
		return l.leadership.Term()
	}
	return 0
}

// load takes over the state with which the leadership began.
func (l *leader) load() error {
	term := l.raiseFences()
	if err := l.state.Load(l.leadership.Clock(), term, l.values); errors.Is(err, semaphore.ErrDamaged) {
		// This is a second guard, because package quorum has already checked the records.
		return fmt.Errorf("%w (%w): run `permitd restore`, with a backup if you have one", quorum.ErrDamaged, err)
	} else if err != nil {
		l.cfg.Log.Warn("the nodes lost part of their data, and these records cannot be used", "error", err)
	}
	l.warnOfLoss()
	for zone, name := range l.state.UnknownZones() {
		l.cfg.Log.Warn("this server lacks the time zone of a quota, and counts it in UTC: "+
			"change the zone to a standard name such as Asia/Tokyo", "zone", zone, "semaphore", name)
	}
	if l.leadership.SkippedPause() && l.cfg.SkippedPause != nil {
		l.cfg.SkippedPause()
	}
	if l.values[quorum.KeyIncomplete] != "" { // A cold start or a restore may have lost committed changes.
		l.state.EmptyBudgets()
		l.cfg.Log.Warn("recent grants may be lost, so all budgets are emptied: rates refill by themselves, " +
			"but quotas stay empty until their next window or a refill, " +
			"which keeps what they are known to have spent; `permitd ls` and `permitd template ls` show which are empty")
		if l.cfg.Emptied != nil {
			l.cfg.Emptied()
		}
		l.entries = append(l.entries, Entry{Key: quorum.KeyIncomplete}) // The empty value deletes the mark.
	}
	return nil
}

// warnOfLoss tells the operator if a recovery has found no state, or an old one in which a limit may be too high.
func (l *leader) warnOfLoss() {
	var warning string
	switch from := l.leadership.Outdated(); {
	case l.leadership.LostAll():
		warning = "a recovery found no data and left the cluster empty, without semaphores, policies or leases: " +
			"stop the servers and run `permitd restore` with a backup, or import your definitions again"
	case !from.IsZero():
		warning = "a recovery brought back outdated data from about " + from.UTC().Format(time.RFC3339) +
			", and later changes are lost: import your definitions again"
	default:
		return
	}
	l.cfg.Log.Warn(warning)
	if l.cfg.Outdated != nil {
		l.cfg.Outdated(warning)
	}
}
