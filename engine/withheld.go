package engine

import "time"

// After a loss of data, a stored lease may be outdated, and somebody else may hold its permits. So during the pause,
// the State withholds it: an acquire that repeats its key does not get it back as usual. Such an acquire is in no
// queue, so the leader keeps it, and retries it until it gets another answer.
//
// Say a snapshot has brought back the lease of "worker-1", with 30 s left. worker-1 acquires again, and may wait for an
// hour. It gets a Waiting. After 30 s the lease expires, so the next retry is a new request, which joins the queue.

// withheldRetry is how often the leader retries those acquires.
const withheldRetry = 250 * time.Millisecond

// withhold keeps an acquire for retryWithheld. It reports whether its caller already knows that it waits.
func (l *leader) withhold(now time.Duration, r *pendingAcquire) (alreadyNotified bool) {
	l.withheld = append(l.withheld, r)
	l.retryAt = min(l.retryAt, now+withheldRetry)
	alreadyNotified = r.withheld
	r.withheld = true
	return alreadyNotified
}

// retryWithheld retries the acquires in the order of their arrival, so the latest one with a key still wins.
func (l *leader) retryWithheld(now time.Duration) {
	withheld := l.withheld
	l.withheld = nil
	l.retryAt = Never
	for _, r := range withheld {
		if l.requests[r.request.ID] != r { // It was cancelled or resent.
			continue
		}
		r.request = shortened(r.request, now-r.received)
		r.received = now
		l.acquire(now, r)
	}
}
