package semaphore

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// Normally a call with the key of a waiter or a lease takes it over (state_retry.go), so two jobs with one key could
// both work. If both set Acquire.ExclusiveKey, the second job gets ErrKeyInUse instead. It can take the lease over only
// after the holder has lost its connection and TakeoverDelay has passed, and the lease then gets a larger fence.
//
// The second job is new work, which the first job's grant has neither paid for nor been allowed. So where anything but
// the permits decides whether work may start, the lease ends instead, and the second job is a new request (startAnew).
// Charging the old lease again would need a second way to wait for tokens, to change a weight and to change a slot. A
// second call without an exclusive key stays a retry, because programs hand a lease on in that way.
//
// If a policy denies the second job, the old lease stays until its TTL is over. Under MinHold, the old job's permit
// cools as after any other lease.

// TakeoverDelay is how long a holder with Acquire.ExclusiveKey has to reconnect, from when another call first asks for
// its key. A dead process and a reset connection look alike, so without the delay a second job would take the lease at
// every reset. The delay begins only with that call, because until then a failover or a dead proxy may have kept both
// jobs away. Waiting for the TTL would always be safe, but a key exists to avoid that wait.
const TakeoverDelay = 3 * time.Second

// exclusiveKey is a request's state for Acquire.ExclusiveKey. With the zero value, any call with the key may take over.
type exclusiveKey struct {
	// on says that the request has asked for an exclusive key.
	on bool
	// disconnected says that the holder's connection has ended. Lists show that, so it is set even if on is false.
	disconnected bool
	// takeoverAt is when another call may take the key. It is 0 until such a call has asked this leader after the
	// disconnection.
	takeoverAt time.Duration
}

func (a *Acquire) exclusive() bool { return a.ExclusiveKey && a.Call.ID != "" }

// keyInUse reports whether a must be refused, because r waits or holds with the same exclusive key for another call.
func (r *request) keyInUse(now time.Duration, a *Acquire) bool {
	// A waiter in statePlaceKept has no caller at the moment, so another call may take its key.
	present := r.state == stateHeld || (r.inQueue() && r.state != statePlaceKept)
	reconnectTimedOut := r.exclusiveKey.takeoverAt > 0 && now >= r.exclusiveKey.takeoverAt
	return r.exclusiveKey.on && present && !reconnectTimedOut && a.exclusive() && a.Call.ID != r.call.ID
}

// failKeyInUse refuses a with ErrKeyInUse. If the holder of r is disconnected, the first refusal starts TakeoverDelay.
// The delay starts no earlier, because only a call that gets through shows that the holder could have reconnected.
func (s *State) failKeyInUse(r *request, a *Acquire) {
	err := &Error{Kind: ErrKeyInUse.Kind, Detail: fmt.Sprintf("the key %q is in use", r.key.name)}
	if r.lease.Holder.Name != "" {
		err.Detail += " by " + r.lease.Holder.Name
	}
	if r.exclusiveKey.disconnected {
		r.exclusiveKey.takeoverAt = cmp.Or(r.exclusiveKey.takeoverAt, s.now+TakeoverDelay)
		err.Reason = "disconnected"
		err.Detail = err.Detail + ", which may still reconnect"
	} else if r.state == stateHeld {
		err.Detail += ", which may still be working; " + r.lease.waysToEnd(s.now)
	}
	s.fail(a.ID, err)
}

// mustStartAnew reports whether a begins another job with the exclusive key of the lease of r, and must meet a budget,
// a backoff, a policy, a pause or a disabled slot. A revoked lease is handed on, so that the new job stops too.
func (r *request) mustStartAnew(now time.Duration, a *Acquire) bool {
	isOtherJob := r.state == stateHeld && r.exclusiveKey.on && a.exclusive() && a.Call.ID != r.call.ID
	if !isOtherJob || r.lease.Revoked {
		return false
	}
	return r.pausedOrDisabled() || slices.ContainsFunc(r.semaphores, func(sem *semaphore) bool {
		hasBudgets := sem.def.HasBudgets() || (a.Rate != nil && sem.takesRates())
		return hasBudgets || sem.budgets.BackoffUntil() > now || sem.def.Policy.Name != ""
	})
}

// startAnew ends the lease of r, and treats a as a new request at the position of r. The result is that of Acquire.
// The policies come first, because a later waiter would take the freed permits while they run.
func (s *State) startAnew(r *request, a *Acquire) (needsPolicy bool) {
	if s.awaitsPolicy(a, r.semaphores) {
		return true
	}
	again := *a
	// Each new lease starts HoldMax again, so the position must end, or a job in a crash loop would keep its permits.
	// A job whose group has a newer request keeps its old arrival, by which it is superseded.
	if !r.reachedHoldMax(s.now-r.lease.arrival()) || r.hasNewerInGroup() {
		again.Arrival = r.lease.arrival()
		again.Told = Never // Never is the largest time, so the leader accepts Arrival, however old it is.
	}
	r.displace(a.Call)
	s.requests.freeKey(r)
	s.expireEarly(r, "another job took over its key")
	s.acquireNew(&again)
	if successor := s.requests.ids[a.ID]; successor != nil {
		successor.displacedCalls = slices.Clone(r.displacedCalls)
	}
	return false
}

// PreviewFor returns the semaphores of a as its policies must see them. If a takes the key of another job over, the
// permits of that job count as available, because its lease will end before a is granted.
func (s *State) PreviewFor(now time.Duration, a *Acquire) []Semaphore {
	previews := make([]Semaphore, len(a.Wants))
	for i, want := range a.Wants {
		previews[i] = s.Preview(now, want.Semaphore)
	}
	r := s.requests.keys[key{a.Holder.qualifiedUser(), a.Key}]
	if r == nil || !r.mustStartAnew(s.now, a) {
		return previews
	}
	for _, p := range r.lease.Permits {
		if i := slices.IndexFunc(a.Wants, func(w Want) bool { return w.Semaphore == p.Semaphore }); i >= 0 {
			previews[i].Status.Available += max(0, p.Weight-previews[i].Status.OverCommitted)
		}
	}
	return previews
}

// waysToEnd returns advice for an error message: when l expires, and how to break it. The holder's machine may have
// died, which the leader cannot tell. After a break, the key's next call gets the end of l as its answer.
func (l *Lease) waysToEnd(now time.Duration) string {
	expiry := "never expires"
	if l.End != Never {
		expiry = fmt.Sprintf("expires in %v unless it is renewed", max(time.Second, (l.End-now).Round(time.Second)))
	}
	return fmt.Sprintf("its lease %s %s; if its machine is known to be dead, `permitd break` frees its permits, "+
		"but also ends this call and blocks the key for a minute", l.ID, expiry)
}

// yieldsTo reports whether the waiter r must give its exclusive key up to a. That is so if a has waited for longer, and
// r got the key only by reaching a new leader first.
func (r *request) yieldsTo(now time.Duration, a *Acquire) bool {
	return r.inQueue() && r.keyInUse(now, a) && 0 < a.Arrival && a.Arrival < r.arrival
}
