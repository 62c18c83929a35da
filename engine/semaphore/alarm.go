package semaphore

import "time"

// alarm is something to do at a time. One alarm can stand for many deadlines: if a semaphore's leases end at 10 s and
// 30 s, its alarm is set to 10 s, and stays there when that lease is released. So it may fire early. fire must check
// what is due, and set the alarm again.
type alarm struct {
	at       time.Duration
	set      bool
	sequence int64
	fire     func()
}

func firesBefore(a, b *alarm) bool { return a.at < b.at || (a.at == b.at && a.sequence < b.sequence) }

// setAlarm sets an alarm, unless it is set to an earlier time.
func (s *State) setAlarm(a *alarm, at time.Duration) {
	if at == Never || (a.set && a.at <= at) {
		return
	}
	s.stopAlarm(a)
	if a.sequence == 0 {
		s.sequence++
		a.sequence = s.sequence
	}
	a.at = at
	a.set = true
	s.alarms.Set(a)
}

func (s *State) stopAlarm(a *alarm) {
	if a.set {
		s.alarms.Delete(a)
		a.set = false
	}
}
