package engine

import "time"

// An acquire that repeats the key of a held lease normally gets that lease back. But after a loss of data, a stored
// lease may be outdated, and somebody else may hold its permits. So during the pause, the State withholds the lease,
// and does not queue the acquire either. The leader retries the acquire until the State grants, refuses or queues it.
// An error would not do. Clients retry only a 503, which they report as an outage, and a program that works without a
// permit during outages would then exceed the limit.
//
// Say a snapshot has brought back the lease of "worker-1", with 30 s left. worker-1 acquires again, and may wait for an
// hour. It gets a Waiting. After 30 s the lease expires, so the next retry is a new request, which joins the queue.

// withheldRetry is how often the leader retries the withheld acquires.
const withheldRetry = 250 * time.Millisecond

// withhold keeps an acquire for retryWithheld. It reports whether the client has been sent a Waiting before.
func (l *leader) withhold(now time.Duration, r *pendingAcquire) (alreadyNotified bool) {
	l.retryLater(now, r)
	alreadyNotified = r.withheld
	r.withheld = true
	return alreadyNotified
}

// retryLater keeps an acquire for retryWithheld.
func (l *leader) retryLater(now time.Duration, r *pendingAcquire) {
	l.withheld = append(l.withheld, r)
	l.retryAt = min(l.retryAt, now+withheldRetry)
}

// retryWithheld retries the acquires in the order of their arrival, so that of two acquires with the same key, the
// later one still replaces the earlier one.
func (l *leader) retryWithheld(now time.Duration) {
	withheld := l.withheld
	l.withheld = nil
	l.retryAt = Never
	for _, r := range withheld {
		if l.requests[r.request.ID] != r { // It was cancelled or resent.
			continue
		}
		r.request = withRemainingWait(r.request, now-r.received)
		r.received = now
		l.acquire(now, r)
	}
}
