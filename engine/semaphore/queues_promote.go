package semaphore

import (
	"cmp"
	"slices"
	"time"
)

// An operator can promote a waiter, which puts it before all priorities and tenants. That changes only its position in
// the queues. Its arrival stays, so its measured wait stays true.
//
// Queues are not stored, and clients know nothing of a promotion. So the record of the request's first semaphore keeps
// it. Say job-7 is promoted, and the leader fails. The next leader loads a promotion without a request. When the same
// user asks with the key job-7 and the same parameters, that request takes the promotion up. Its grant deletes the
// promotion in the same batch, so a promotion is good for one lease.
//
// The signed place, with which a waiter proves its position, cannot carry the promotion. Released libraries would have
// to learn a new place while they wait, and a client could reuse it to jump the queue again.

// promotionsMax is how many promotions the record of a semaphore may have.
const promotionsMax = 100

// promotion is an operator's order to serve a request first. Its exported fields are stored.
type promotion struct {
	Owner string `json:"u,omitempty"`
	// Key is the request's key. A request without a key is known by its ID, which becomes its key when the client
	// reconnects.
	Key         string `json:"k"`
	Fingerprint uint64 `json:"i"`
	// At is when the operator acted. No two promotions have the same time, and the latest is first.
	At time.Duration `json:"t"`
	// Until is when the promotion lapses. It is 0 while the request is in a queue.
	Until time.Duration `json:"e,omitempty"`

	// sem is the semaphore whose record has the promotion.
	sem *semaphore
	// r is the promoted request. It is nil while that request is in no queue, as after a failover.
	r *request
}

// setPromotion sets the promotion of r, which may be nil, and computes the time by which queues sort r. Without a
// promotion, that is the arrival less the head start of the priority. r must be in no queue.
func (r *request) setPromotion(p *promotion) {
	w := r.waiter
	w.promotion = p
	if p != nil {
		const beforeAllArrivals = -Never / 2 // Half the range keeps r behind queueStart, which is at -Never.
		w.at = beforeAllArrivals - p.At
		return
	}
	headStart := time.Duration(w.priority) * cmp.Or(r.semaphores[0].def.PriorityStep, PriorityStep)
	w.at = r.arrival - headStart
}

func (r *request) promoted() bool { return r.waiter.promotion != nil }

// nextPromotionTime returns promotion.At for a new promotion, which is later than that of any other.
func (qs *queues) nextPromotionTime() time.Duration {
	qs.promotedAt = max(qs.now, qs.promotedAt+1)
	return qs.promotedAt
}

// keepPromotion keeps p for 10 minutes (PlaceValid) after its request has left the queue, so that the request can come
// back.
func (qs *queues) keepPromotion(p *promotion) {
	p.r = nil
	p.Until = qs.now + PlaceValid
	qs.changes.markSemaphoreDirty(p.sem)
	qs.setAlarm(&p.sem.alarm, p.Until)
}

// movePromotions keeps the promotions of waiters when sem, whose record has them, is dropped. Only a request with
// Acquire.Any goes on waiting without one of its semaphores.
func (sem *semaphore) movePromotions(c *changes) {
	for _, p := range sem.promotions {
		if p.r != nil {
			p.sem = p.r.semaphores[0]
			p.sem.promotions = append(p.sem.promotions, p)
			c.markSemaphoreDirty(p.sem)
		}
	}
}

// endPromotion ends the promotion of a request, if it has one. The request keeps its position until the caller drops
// its waiter or promotes it anew.
func (qs *queues) endPromotion(r *request) {
	if r.promoted() {
		qs.dropPromotion(r.waiter.promotion)
	}
}

func (qs *queues) dropPromotion(p *promotion) {
	p.sem.promotions = slices.DeleteFunc(p.sem.promotions, func(other *promotion) bool { return other == p })
	qs.changes.markSemaphoreDirty(p.sem)
}

// expirePromotions drops the promotions whose requests have not come back in time.
func (qs *queues) expirePromotions(sem *semaphore) {
	for _, p := range slices.Clone(sem.promotions) {
		switch {
		case p.r != nil: // The request is in the queue.
		case p.Until == 0: // The request was in the queue of the last leader.
			qs.keepPromotion(p)
		case p.Until <= qs.now:
			qs.dropPromotion(p)
		default:
			qs.setAlarm(&sem.alarm, p.Until)
		}
	}
}
