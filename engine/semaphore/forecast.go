package semaphore

import (
	"math"
	"slices"
	"time"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/internal/budget"
)

// This file forecasts the part of a wait that time alone decides: refills, backoffs and MinHold. estimate.go has the
// part that depends on holders.

const (
	// samplesMax is how many subqueues or leases a forecast looks at, so that it costs the same in any queue.
	samplesMax     = 12
	forecastRounds = 20
)

// sample visits the indexes below n. Of many it visits samplesMax, evenly spread, and tells how many each stands for.
func sample(n int, visit func(i int, scale float64)) {
	count := min(n, samplesMax)
	for i := range count {
		visit((2*i+1)*n/(2*count), float64(n)/float64(count))
	}
}

// total is what some requests ask for together.
type total struct {
	requests int
	// weight is the sum of their weights at their first semaphores.
	weight int
	// extra is their cost beyond the default of 1 each, by name. It is a float because the sum may exceed an int64.
	extra map[string]float64
}

// add counts r in, or with the sign -1 out.
func (t *total) add(r *request, sign int) {
	t.weight += sign * r.lease.Permits[0].Weight
	t.requests += sign
	if t.requests == 0 {
		clear(t.extra) // Only rounding errors are left.
		return
	}
	for name, n := range r.waiter.cost {
		if t.extra == nil {
			t.extra = map[string]float64{}
		}
		t.extra[name] += float64(sign) * float64(n-1)
		if t.extra[name] == 0 {
			delete(t.extra, name)
		}
	}
}

func (t *total) cost(b budget.Bucket) float64 { return float64(t.requests) + t.extra[b.Counts()] }

// supply is something that comes back with time: the tokens of a bucket, or permits after MinHold.
type supply struct {
	sem *semaphore
	// own says that the supply belongs to one share.
	own bool
	// bucket is zero if the supply is of permits.
	bucket budget.Bucket

	limit, free int
	holders     *btree.Map[int64, *request]
}

func (of *supply) isTokens() bool { return of.bucket != budget.Bucket{} }

// supplies returns those that r draws on.
func (s *State) supplies(r *request) (list []supply) {
	for i, sem := range r.semaphores {
		if sem.observes(r) {
			continue
		}
		share := r.lease.Permits[i].Share
		for b := range sem.budgets.Buckets {
			list = append(list, supply{sem: sem, bucket: b})
		}
		for b := range s.shareBalance(sem, share).Buckets {
			list = append(list, supply{sem: sem, own: true, bucket: b})
		}
		if sem.def.MinHold == 0 || sem.closed() {
			continue
		}
		list = append(list, supply{
			sem:     sem,
			limit:   sem.def.EnabledSlots(),
			free:    sem.available(),
			holders: &sem.holders,
		})
		if most := sem.def.CapOf(share); most > 0 {
			list = append(list, supply{
				sem:     sem,
				own:     true,
				limit:   most,
				free:    max(0, sem.shareRoom(share)),
				holders: &sem.shares.of(share).holders,
			})
		}
	}
	return list
}

// need returns how much r takes.
func (of *supply) need(r *request) float64 {
	if of.isTokens() {
		return float64(of.bucket.Cost(r.waiter.cost))
	}
	return float64(r.permits(of.sem).Weight)
}

// needOfFirst returns how much the first n of a subqueue take. Those behind the head count with their mean.
func (of *supply) needOfFirst(l *subqueue, n float64) float64 {
	if n == 0 {
		return 0
	}
	head, _ := l.Min()
	first := of.need(head.r)
	all := float64(l.total.weight)
	if of.isTokens() {
		all = l.total.cost(of.bucket)
	} else if len(head.r.semaphores) > 1 {
		return n * first
	}
	return first + (n-1)*(all-first)/float64(max(1, l.Len()-1))
}

// stock returns how much is there now.
func (of *supply) stock(now time.Duration) float64 {
	if of.isTokens() {
		return float64(of.bucket.Tokens(now))
	}
	return float64(of.free)
}

// yields returns when so much will have been there, if it is taken as it comes.
func (of *supply) yields(now time.Duration, amount float64) time.Duration {
	n := int64(min(math.Round(amount), AmountMax))
	if of.isTokens() {
		return of.bucket.ReadyAt(n)
	}
	rounds := (n - 1) / int64(of.limit)
	inLastRound := int((n-1)%int64(of.limit)) + 1
	missing := float64(inLastRound - of.free)
	at := now
	hold := of.sem.def.MinHold
	sample(min(int(missing), of.holders.Len()), func(i int, scale float64) {
		if _, r, _ := of.holders.GetAt(i); missing > 0 {
			at = max(now, r.lease.Granted+hold)
			missing = missing - scale*float64(r.taken(slices.Index(r.semaphores, of.sem)))
		}
	})
	return at + min(time.Duration(rounds), budget.PeriodMax/hold)*hold
}

// due returns when r is served if holders take no time and nobody else comes.
func (s *State) due(r *request) time.Duration {
	due := s.now
	for _, sem := range r.semaphores {
		due = max(due, sem.budgets.BackoffUntil())
	}
	supplies := s.supplies(r)
	if len(supplies) == 0 {
		return due
	}
	own := s.subqueueOf(r)
	ahead := 0.0
	if own != nil {
		ahead = float64(countBefore(own.requestSet, r.waiter.entry))
	}
	for _, of := range supplies {
		due = max(due, of.yields(s.now, of.needOfFirst(own, ahead)+of.need(r)))
	}
	for _, sem := range r.semaphores {
		if len(sem.def.LimitsOrNone().Budgets) == 0 && sem.def.MinHold == 0 {
			continue
		}
		rivals := s.rivals(sem, r, own)
		for _, of := range supplies {
			if of.sem == sem && !of.own {
				due = s.dueAmong(rivals, &of, r, of.needOfFirst(own, ahead), due)
			}
		}
	}
	return min(due, s.now+budget.PeriodMax)
}

// dueAmong returns how far rivals put off r, which is due then without them, and has so much ahead in its own subqueue.
// The longer it waits, the more of them get ready.
func (s *State) dueAmong(rivals []rival, of *supply, r *request, ahead float64, due time.Duration) time.Duration {
	for range forecastRounds {
		amount := ahead + of.need(r)
		for _, other := range rivals {
			servedBefore := min(other.readyBy(due), of.turnsBefore(other.subqueue, r, ahead))
			amount += other.scale * of.needOfFirst(other.subqueue, servedBefore)
		}
		later := of.yields(s.now, amount)
		if later <= due {
			break
		}
		due = later
	}
	return due
}

// turnsBefore returns how often the subqueue of another share is served before r, since shares get equal amounts.
func (of *supply) turnsBefore(other *subqueue, r *request, ahead float64) float64 {
	ss := of.sem.shares
	all := float64(other.Len())
	mean := of.needOfFirst(other, all) / all
	if ss == nil || mean <= 0 || r.promoted() {
		return all
	}
	if b := of.bucket; of.isTokens() && ss.scarce[b.Name()] {
		ahead += (ss.startTag(ss.of(r.permits(of.sem).Share)) - ss.startTag(other.share)) / b.Seconds(1)
	}
	return max(0, math.Floor(ahead/mean+1e-6)+1)
}

// rival is another subqueue with requests that may be served before one.
type rival struct {
	subqueue *subqueue
	requests float64
	// atOnce is how many of the requests its other limits have stock for now.
	atOnce float64
	// scale is how many subqueues this one stands for in a sample.
	scale float64
	// first and last are the times at which its other limits allow the first and the last of the requests.
	first, last time.Duration
}

func (o *rival) readyBy(at time.Duration) float64 {
	switch {
	case at < o.first:
		return 0
	case at >= o.last:
		return o.requests
	}
	return math.Floor(o.atOnce + (o.requests-o.atOnce)*float64(at-o.first)/float64(o.last-o.first))
}

// rivals returns the subqueue that is first at a semaphore, and a sample of the others but r's own.
func (s *State) rivals(sem *semaphore, r *request, own *subqueue) (list []rival) {
	var first *subqueue
	if head := sem.firstCandidate(); head != nil && head.waiter.subqueue != own {
		first = head.waiter.subqueue
		list = append(list, s.newRival(sem, first, r, 1))
	}
	if subqueues := &sem.queue.subqueues; sem.shares != nil || subqueues.Len() <= samplesMax {
		sample(subqueues.Len(), func(i int, scale float64) {
			if _, l, _ := subqueues.GetAt(i); l != own && l != first {
				list = append(list, s.newRival(sem, l, r, scale))
			}
		})
		return list
	}
	// A sample of subqueues would miss one long one.
	sample(countBefore(sem.queue.present, r.waiter.entry), func(i int, scale float64) {
		e, _ := sem.queue.present.GetAt(i)
		if l := e.r.waiter.subqueue; l != nil && l != own && l != first {
			other := s.newRival(sem, l, r, scale)
			other.scale /= other.requests
			list = append(list, other)
		}
	})
	return list
}

func (s *State) newRival(sem *semaphore, l *subqueue, r *request, scale float64) rival {
	o := rival{subqueue: l, requests: float64(l.Len()), scale: scale, first: s.now}
	if sem.shares == nil || r.promoted() {
		o.requests = float64(countBefore(l.requestSet, r.waiter.entry))
	}
	head, _ := l.Min()
	for _, other := range head.r.semaphores {
		o.first = max(o.first, other.budgets.BackoffUntil())
		p := head.r.permits(other)
		capped := other.shareRoom(p.Share) < p.Weight
		fullElsewhere := !slices.Contains(r.semaphores, other) && other.available() < p.Weight
		waitsForHolders := (capped || fullElsewhere) && other.cooling == 0 && !other.observes(head.r)
		if other.closed() || waitsForHolders { // Time alone does not end such a wait.
			o.first = Never
		}
	}
	o.atOnce = o.requests
	for _, of := range s.supplies(head.r) {
		if of.own || !slices.Contains(r.semaphores, of.sem) {
			all := of.needOfFirst(l, o.requests)
			o.first = max(o.first, of.yields(s.now, of.need(head.r)))
			o.last = max(o.last, of.yields(s.now, all))
			if all > 0 {
				o.atOnce = min(o.atOnce, max(1, o.requests*of.stock(s.now)/all))
			}
		}
	}
	return o
}
