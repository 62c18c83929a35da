package semaphore

import (
	"maps"
	"math/bits"
	"slices"
	"time"
)

// bucket is the balance of a budget at a time. The arithmetic is exact, so it does not matter how often one looks.
type bucket struct {
	Name     string        `json:"n"`
	Balance  int64         `json:"b"`
	Fraction uint64        `json:"f,omitempty"` // of the next token, in units of 1/Per
	At       time.Duration `json:"t"`           // it refills from then on; in the future during a backoff
	budget   Budget
}

// refilled returns the bucket as it is at now.
func (b bucket) refilled(now time.Duration) bucket {
	if now <= b.At {
		return b
	}
	hi, lo := bits.Mul64(uint64(b.budget.Amount), uint64(now-b.At))
	lo, carry := bits.Add64(lo, b.Fraction, 0)
	tokens := uint64(2 * AmountMax) // fills any bucket, whatever its debt
	if per := uint64(b.budget.Per); hi+carry < per {
		tokens, b.Fraction = bits.Div64(hi+carry, lo, per)
	}
	b.At = now
	b.add(int64(min(tokens, 2*AmountMax)))
	return b
}

// add changes the balance, which stays within one burst of zero.
func (b *bucket) add(tokens int64) {
	burst := b.budget.Capacity()
	if b.Balance += tokens; b.Balance >= burst || b.Balance < -burst {
		b.Balance, b.Fraction = max(-burst, min(burst, b.Balance)), 0
	}
}

// reaches returns when so many tokens will have come together, as if the bucket had no burst; 0 if they have.
func (b *bucket) reaches(tokens int64) time.Duration {
	if tokens <= b.Balance {
		return 0
	}
	hi, lo := bits.Mul64(uint64(tokens-b.Balance), uint64(b.budget.Per))
	lo, borrow := bits.Sub64(lo, b.Fraction+1, 0) // with the +1 below, this rounds up
	if amount := uint64(b.budget.Amount); hi-borrow < amount {
		if wait, _ := bits.Div64(hi-borrow, lo, amount); wait < uint64(Never-b.At) {
			return b.At + time.Duration(wait) + 1
		}
	}
	return Never
}

// costOf returns what a request costs of a budget.
func costOf(cost map[string]int64, budget string) int64 {
	if n, ok := cost[budget]; ok {
		return n
	}
	return 1
}

// budgets are the token buckets of a semaphore, and its backoff.
type budgets struct {
	buckets      []bucket // by name
	backoffUntil time.Duration
}

// define applies a definition. A budget that stays keeps its balance. A new one is full, unless all were emptied lately.
func (bs *budgets) define(now time.Duration, d *Definition, emptied time.Duration) {
	before, defined := bs.buckets, d.limits().Budgets
	bs.buckets, bs.backoffUntil = nil, min(bs.backoffUntil, now+d.BackoffMax())
	for _, name := range slices.Sorted(maps.Keys(defined)) {
		budget := defined[name]
		b := bucket{Name: name, Balance: budget.Capacity(), budget: budget}
		if i := slices.IndexFunc(before, func(b bucket) bool { return b.Name == name }); i >= 0 {
			b = before[i]
		} else if emptied > 0 && now < emptied+emptiedKept {
			b.Balance, b.At = 0, emptied
		}
		b = b.refilled(now)
		hi, lo := bits.Mul64(b.Fraction, uint64(budget.Per))
		b.Fraction, _ = bits.Div64(hi, lo, uint64(b.budget.Per))
		b.budget, b.At = budget, max(now, bs.backoffUntil)
		b.add(0)
		bs.buckets = append(bs.buckets, b)
	}
}

// readyAt returns when r can be paid without touching the cost of reserved, which may be nil, and the bucket that takes longest.
// That is nil if none is short. Never: the two do not fit into one burst.
func (bs *budgets) readyAt(r, reserved *request) (at time.Duration, short *bucket) {
	at = bs.backoffUntil
	for i := range bs.buckets {
		b := &bs.buckets[i]
		need := costOf(r.place.cost, b.Name)
		if need == 0 {
			continue
		}
		if reserved != nil {
			need += costOf(reserved.place.cost, b.Name)
		}
		if need > b.budget.Capacity() {
			return Never, b
		}
		if ready := b.reaches(need); ready > at {
			at, short = ready, b
		}
	}
	return at, short
}

// fullAt returns from when on a new semaphore would have the same budgets.
func (bs *budgets) fullAt() time.Duration {
	at := bs.backoffUntil
	for _, b := range bs.buckets {
		at = max(at, b.reaches(b.budget.Capacity()))
	}
	return at
}

// charge takes a request's cost from all buckets and returns what it took.
func (bs *budgets) charge(now time.Duration, cost map[string]int64) map[string]int64 {
	if len(bs.buckets) == 0 {
		return nil
	}
	charged := make(map[string]int64, len(bs.buckets))
	for i, b := range bs.buckets {
		charged[b.Name] = costOf(cost, b.Name)
		bs.buckets[i] = b.refilled(now)
		bs.buckets[i].add(-charged[b.Name])
	}
	return charged
}

// refillSeconds returns how long the slowest budget takes to refill a cost, of which no more counts than a bucket can owe.
func (bs *budgets) refillSeconds(cost map[string]int64) (longest float64) {
	for _, b := range bs.buckets {
		longest = max(longest, float64(min(cost[b.Name], 2*b.budget.Capacity()))/float64(b.budget.Amount)*b.budget.Per.Seconds())
	}
	return longest
}

// account corrects the cost of a lease that is about to end, and begins the backoff that its holder asks for.
func (s *State) account(r *request, u Usage) {
	if len(u.Used) == 0 && u.Backoff == 0 {
		return
	}
	permits := slices.Clone(r.lease.Permits)
	for i, sem := range r.semaphores {
		p, bs := &permits[i], &sem.budgets
		charged := p.Cost
		p.Cost = maps.Clone(charged)
		for name := range charged {
			if used, ok := u.Used[name]; ok {
				p.Cost[name] = used
			}
		}
		if backoff := min(u.Backoff, sem.def.BackoffMax()); backoff > 0 {
			bs.backoffUntil = max(bs.backoffUntil, s.now+backoff)
		}
		for j, b := range bs.buckets {
			b = b.refilled(s.now)
			b.add(charged[b.Name] - p.Cost[b.Name])
			b.At = max(b.At, bs.backoffUntil)
			bs.buckets[j] = b
		}
		s.correctShare(sem, p, charged)
		s.changeUsage(sem)
		s.claim(sem) // before any other line is served
		s.touch(sem)
	}
	s.edit(r).Permits = permits
}

// refund gives back the whole cost of a lease that nobody heard of.
func (s *State) refund(r *request) {
	nothing := map[string]int64{}
	for _, p := range r.lease.Permits {
		for name := range p.Cost {
			nothing[name] = 0
		}
	}
	s.account(r, Usage{Used: nothing})
}

// emptiedKept is how long after a loss of data a new budget is taken for one that was lost.
const emptiedKept = time.Hour

// EmptyBudgets is for a state that may lack recent grants: all budgets refill from zero, as do those that are defined within an hour.
func (s *State) EmptyBudgets() {
	s.emptied = max(s.now, 1)
	s.semaphores.Scan(func(_ string, sem *semaphore) bool {
		for i := range sem.budgets.buckets {
			b := &sem.budgets.buckets[i]
			b.Balance, b.Fraction, b.At = min(b.Balance, 0), 0, max(b.At, s.now)
		}
		s.changeUsage(sem)
		return true
	})
}
