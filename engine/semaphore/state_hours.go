package semaphore

import "time"

// A policy sees a request only when it arrives. But opening hours also concern the requests that wait. Say db closes at
// 18:00, and a request has waited since 17:55. At 18:00 it is denied, as a new request would be.
//
// The hours are those of the current definition, and no waiter has a copy. So if an operator extends them at 17:58, the
// request goes on waiting. A copy would also have to be found by asking the policy's module about each coming minute,
// and a server of an earlier release would drop it in a failover. The price is that package policies reads the
// configuration of builtin:hours a second time, in Go.

// Hours returns the error with which the opening hours of a policy deny all requests now, or nil. The answer holds for
// validFor, which is above 0, and is Never for a policy without such hours. The State keeps the error, and may change
// it.
type Hours func(policy Binding) (denial *Error, validFor time.Duration)

// CheckHours sets the function that knows the opening hours. It must not change the State.
func (s *State) CheckHours(hours Hours) { s.hours = hours }

// hoursOf is Hours for the policy of sem.
func (s *State) hoursOf(sem *semaphore) (denial *Error, validFor time.Duration) {
	if sem.def.Policy.Name == "" || s.hours == nil {
		return nil, Never
	}
	denial, validFor = s.hours(sem.def.Policy)
	if denial != nil {
		denial.Semaphore = sem.name
	}
	return denial, validFor
}

// denialByHours returns an error if one of the semaphores is outside its opening hours.
func (s *State) denialByHours(semaphores []*semaphore) *Error {
	for _, sem := range semaphores {
		if denial, _ := s.hoursOf(sem); denial != nil {
			return denial
		}
	}
	return nil
}

// watchHours sets the alarm of sem, which has just got a queue, so that enforceHours runs when its hours may end.
func (s *State) watchHours(sem *semaphore) {
	if denial, validFor := s.hoursOf(sem); denial != nil {
		s.setAlarm(&sem.alarm, s.now)
	} else if validFor != Never {
		s.setAlarm(&sem.alarm, s.now+validFor)
	}
}

// enforceHours denies all waiters of sem if it is outside its opening hours, and otherwise sets its alarm again.
func (s *State) enforceHours(sem *semaphore) {
	if sem.queue == emptyQueue {
		return
	}
	denial, _ := s.hoursOf(sem)
	if denial == nil {
		s.watchHours(sem)
		return
	}
	for _, e := range sem.queue.list(sem.queue.len()) {
		s.reject(e.r, new(*denial))
	}
}
