package semaphore

import (
	"cmp"
	"time"
)

// This file tells waiters when the cause of their wait has changed, and decides no grant. Say the first waiter of a
// full semaphore has heard "paused", and an operator resumes the semaphore. The waiter's position stays the same, so
// position.go sends nothing.
//
// Nearly any change can alter a cause, and so can time alone. So nothing announces it. Instead each queue is checked
// every two seconds, and only those waiters get a message whose cause differs from the one that they heard last.

const (
	// causeCheckInterval is the time from the end of one check of a queue to the start of the next.
	causeCheckInterval = 2 * time.Second
	// causeSlicePause bounds the work for a long queue to 25,000 waiters a second. It is longer than slicePause, because
	// the checks never end.
	causeSlicePause = 10 * time.Millisecond
)

// cause is the part of an Obstacle that stays the same while a request waits for the same thing.
type cause struct{ name, semaphore, budget string }

func causeOf(o Obstacle) cause { return cause{name: o.Cause, semaphore: o.Semaphore, budget: o.Budget} }

// causeCheck is the recurring check of one queue. It takes sliceMax waiters at a time.
type causeCheck struct {
	alarm alarm
	// next is where the check goes on. It is zero between two checks.
	next entry
}

// startCauseChecks begins the checks of a new queue. Stop their alarm when the queue is empty.
func (s *State) startCauseChecks(sem *semaphore) {
	check := &sem.queue.causes
	check.alarm.fire = func() { s.causesDue = append(s.causesDue, sem) }
	s.setAlarm(&check.alarm, s.now+causeCheckInterval)
}

// checkDueCauses runs the checks whose alarms have fired. Call it after all alarms that are due. Otherwise a queue
// whose budget has just refilled would be found without a cause, in the instant before its next grant.
func (s *State) checkDueCauses() {
	for _, sem := range s.causesDue {
		if sem.queue != emptyQueue {
			s.checkCauses(sem)
		}
	}
	s.causesDue = nil
}

// checkCauses checks the next slice of a queue, and sets the alarm again.
func (s *State) checkCauses(sem *semaphore) {
	check := &sem.queue.causes
	from := cmp.Or(check.next, front)
	check.next = entry{}
	pause := causeCheckInterval
	left := sliceMax
	sem.queue.present.Ascend(from, func(e entry) bool {
		if left == 0 {
			check.next = e
			pause = causeSlicePause
			return false
		}
		left--
		if e.r.blockedAt() == sem && causeOf(s.obstacle(sem, e.r)) != e.r.waiter.toldCause {
			s.tellPosition(e.r)
		}
		return true
	})
	s.setAlarm(&check.alarm, s.now+pause)
}
