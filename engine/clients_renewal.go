package engine

import (
	"container/heap"
	"time"
)

const (
	// renewalsAtOnce is how many renewals are sent before clients.mu is unlocked for other goroutines.
	renewalsAtOnce = 128
	// renewalLeadMax is how early a renewal may be sent so that it shares a write with a renewal that is due. For a TTL
	// under 3 s, the limit is a thirtieth of the TTL.
	renewalLeadMax = 100 * time.Millisecond
)

// renewals is a heap of the leases that a server renews, by when they are due. A timer for each lease would start a
// goroutine for each, and after a failover all are due together. clients.mu guards it.
//
// Its times are those of Config.Now, which keeps running while the machine is suspended, because leases expire by that
// clock.
type renewals struct {
	heap    []*Request
	timer   *time.Timer   // timer calls clients.renewDue.
	timerAt time.Duration // timerAt is when the timer fires, or 0 if it is not set.
}

func (q *renewals) Len() int { return len(q.heap) }

func (q *renewals) Less(i, j int) bool { return q.heap[i].renewAt < q.heap[j].renewAt }

func (q *renewals) Swap(i, j int) {
	q.heap[i], q.heap[j] = q.heap[j], q.heap[i]
	q.heap[i].index, q.heap[j].index = i, j
}

func (q *renewals) Push(request any) {
	r := request.(*Request)
	r.index = len(q.heap)
	q.heap = append(q.heap, r)
}

func (q *renewals) Pop() any {
	last := len(q.heap) - 1
	r := q.heap[last]
	r.renewAt = 0
	q.heap[last] = nil
	q.heap = q.heap[:last]
	return r
}

// schedule sets the next renewal of r to now plus delay, in place of any that was scheduled before.
func (q *renewals) schedule(r *Request, now, delay time.Duration) {
	q.cancel(r)
	r.renewAt = now + delay
	heap.Push(q, r)
	q.setTimer(now) // This is a second guard, because watchContact has the timer set every 100 ms.
}

func (q *renewals) cancel(r *Request) {
	if r.renewAt != 0 {
		heap.Remove(q, r.index)
	}
}

// setTimer has the timer fire no later than the first renewal is due.
func (q *renewals) setTimer(now time.Duration) {
	if len(q.heap) > 0 && (q.timerAt == 0 || q.heap[0].renewAt < q.timerAt) {
		q.timerAt = q.heap[0].renewAt
		q.timer.Reset(q.timerAt - now)
	}
}

// renewDue sends the renewals that are due.
func (c *clients) renewDue() {
	for c.renewSome() {
	}
}

// renewSome sends a renewal that is due, and takes along those that are nearly due. Otherwise each idle lease would get
// writes of its own. Rounding renewals to a grid would share writes too. But with many leases those writes would be
// large, and other callers would wait behind them.
func (c *clients) renewSome() (more bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := &c.renewals
	now := c.now()
	if q.Len() == 0 || q.heap[0].renewAt > now {
		q.timerAt = 0
		q.setTimer(now)
		return false
	}
	for range min(q.Len(), renewalsAtOnce) {
		next := q.heap[0]
		if next.renewAt-now > min(renewalLeadMax, next.lease.TTL/30) {
			break
		}
		heap.Pop(q).(*Request).sendRenewal()
	}
	return true
}
