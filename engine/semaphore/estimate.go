package semaphore

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/tidwall/btree"
)

// Estimate says how long a request may have to wait, if leases are held as long as lately, nobody with a higher
// priority comes, and other shares go on wanting as many permits as now. The zero value: not enough leases have ended
// to tell, or those who hold permits now take longer than usual.
type Estimate struct {
	Expected time.Duration `json:"expected"`
	// Most is the time within which about 9 in 10 waits end.
	Most time.Duration `json:"most"`
}

// holdStats is for how many seconds the leases of a semaphore or a share were held lately. Later leases count more, by
// the formulas for an exponentially weighted mean and variance in T. Finch, "Incremental calculation of weighted mean
// and variance" (2009).
type holdStats struct {
	count          int
	mean, variance float64
}

const (
	// holdSamplesMin is how many leases must have ended before there is an estimate, or a usual hold time in a
	// status. That time helps an operator to tell a stuck holder from a slow one.
	holdSamplesMin = 3
	// holdsWeight is the weight of the latest lease in the mean.
	holdsWeight = 1.0 / 16
)

func (h *holdStats) add(held time.Duration) {
	h.count++
	alpha := max(holdsWeight, 1/float64(h.count))
	off := held.Seconds() - h.mean
	h.mean += alpha * off
	h.variance = (1 - alpha) * (h.variance + alpha*off*off)
}

// longestUsual is what few leases exceed.
func (h *holdStats) longestUsual() float64 { return h.mean + 2*math.Sqrt(h.variance) }

// rotation is some permits that pass from holder to holder: all of a semaphore, or those of one share.
type rotation struct {
	permits float64
	held    holdStats
	holders *btree.Map[int64, *request] // holders are sorted by their grants.
}

// estimate returns how long it may take until holders have released enough for r, which has so many ahead.
func (s *State) estimate(sem *semaphore, r *request, ahead int) Estimate {
	if sem.holdTimes.count < holdSamplesMin || sem.closed() {
		return Estimate{}
	}
	p := r.permits(sem)
	weight := float64(p.Weight)
	if own := s.subqueueOf(r); own != nil && own.Len() > 0 && len(r.semaphores) == 1 {
		weight = float64(own.total.weight) / float64(own.Len())
	}
	need := float64(ahead)*weight + float64(p.Weight)
	from := rotation{permits: float64(sem.def.EnabledSlots()), held: sem.holdTimes, holders: &sem.holders}
	if sem.shares == nil {
		return from.estimate(s.now, need, weight)
	}
	if r.promoted() && !sem.capped(r) { // It takes no turns with other shares, and only later promotions are ahead.
		need = float64(countBefore(sem.queue.present, r.waiter.entry))*weight + float64(p.Weight)
		return from.estimate(s.now, need, weight)
	}
	sh := sem.shares.of(p.Share)
	fair := sem.shares.fairPermits(sh)
	part := min(fair, float64(cmp.Or(sem.def.CapOf(p.Share), LimitMax)))
	// It has fewer than the others, so it gets the next free permits.
	if wanted := float64(sh.permits) + need; wanted < fair && wanted <= part {
		return from.estimate(s.now, need, weight)
	}
	if sh.permits == 0 && ahead == 0 && part < weight && !sem.shares.budgetShort {
		// There are more shares than permits, so r waits for one grant to each share whose turn comes earlier.
		earlier := countBefore(sem.queue.candidates, sem.shares.candidateEntry(sh, r))
		return from.estimate(s.now, need+float64(earlier)*weight, weight)
	}
	from.permits = part
	if sh.permits > 0 && part >= weight { // Otherwise it takes turns with other shares, and waits for their holders.
		from.held = cmp.Or(sh.holdTimes, sem.holdTimes)
		from.holders = &sh.holders
	}
	return from.estimate(s.now, need, weight)
}

// fairPermits returns how many permits a share with a backlog and no cap gets, which may be a fraction. Say the limit
// is 20, and the other shares want 1, 3 and 50. The first two get what they want, and the other 16 are halved.
func (ss *shares) fairPermits(own *share) float64 {
	var demands []int
	sample(ss.active.Len(), func(i int, _ float64) {
		if other, _ := ss.active.GetAt(i); other != own {
			demands = append(demands, other.demand())
		}
	})
	slices.Sort(demands)
	others := ss.count()
	if own.permits+own.subqueue.Len() > 0 {
		others--
	}
	scale := float64(others) / float64(max(1, len(demands)))
	permits := float64(ss.sem.def.EnabledSlots())
	sharing := float64(others + 1)
	for _, demand := range demands {
		if float64(demand) < permits/sharing {
			permits -= scale * float64(demand)
			sharing -= scale
		}
	}
	return permits / sharing
}

// demand returns how many permits a share would hold if there were enough.
func (sh *share) demand() int {
	if sh.subqueue.candidate.sem == nil { // Nobody waits, or its cap or its own budgets hold it back.
		return sh.permits
	}
	return sh.permits + min(sh.subqueue.total.weight, sh.shares.sem.shareRoom(sh.name))
}

// estimate returns when so many permits will have been released, by leases of a usual weight.
//
// Say 20 jobs of 10 s have just begun. If jobs vary a lot, one ends every 0.5 s. If they do not, all end in 10 s. So
// the steadier the hold times are, the more the age of the holder counts whose turn it is.
func (from rotation) estimate(now time.Duration, need, weight float64) Estimate {
	age := func(quantile float64) float64 {
		_, r, ok := from.holders.GetAt(int(math.Ceil(quantile*float64(from.holders.Len()))) - 1)
		if !ok {
			return 0
		}
		return (now - r.lease.Granted).Seconds()
	}
	if age(0.5) > from.held.longestUsual() {
		return Estimate{} // The present holders take longer than those before.
	}
	mean, deviation := from.held.mean, math.Sqrt(from.held.variance)
	rounds := need / from.permits
	expected := rounds * mean
	if left := mean - age(rounds+1-math.Ceil(rounds)); left >= 0 && deviation < mean {
		steady := (math.Ceil(rounds)-1)*mean + left
		expected = steady + (expected-steady)*deviation/mean
	}
	return Estimate{seconds(expected), seconds(expected + 2*deviation*math.Sqrt(need*weight)/from.permits)}
}

func seconds(s float64) time.Duration {
	return time.Duration(min(s, WaitMax.Seconds()) * float64(time.Second)).Round(time.Millisecond)
}
