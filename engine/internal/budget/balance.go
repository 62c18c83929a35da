package budget

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/overload"
)

// Balance is the buckets of one owner, which are charged together, and their backoff. Each change marks the balance's
// record.
//
// A balance from Ledger.Open has a record of its own. A caller may also hold a Balance as a value, and store its
// Record: then it sets OnChange, and calls Ledger.Define first. The zero value has no budgets, and neither Charge nor
// Correct without a backoff changes it.
type Balance struct {
	OnChange func() // OnChange marks the caller's record as changed. It is nil if there is no such record.

	ledger       *Ledger
	buckets      []bucket // buckets is sorted by name.
	backoffUntil time.Duration
	prepaid      *prepayment   // prepaid is nil if the record has the buckets as they are.
	busyUntil    time.Duration // busyUntil is PrepayMax after the last ChargePrepaid.

	// Only a balance with a record of its own uses these fields.
	key     string
	memory  overload.Charge
	expires time.Duration // expires is the earliest time to drop it, or 0 if the ledger does not keep it.
	changed bool          // changed says that it is in Ledger.changed.
	written bool          // written says that it has a record.
}

// Rules are the budgets that apply to a balance, by name.
type Rules struct {
	Budgets map[string]Budget
	Loss    Loss // Loss makes new buckets begin empty after a loss of data.
}

// Loss says when the stored balances were lost. The zero value means that they never were, or that it no longer
// matters.
type Loss struct {
	At   time.Duration // At is a time on the host's clock. For LossKept after it, new rates refill from zero since At.
	Date int64         // Date is in Unix seconds. New quotas are empty in the window that contains it.
}

// LossKept is how long after a loss of data a new rate is taken for one that was lost.
const LossKept = time.Hour

// Define applies rules to a balance that the caller holds, and cuts its backoff to backoffMax from now. A rate that
// stays keeps its tokens, and a quota what was spent.
func (l *Ledger) Define(b *Balance, rules Rules, backoffMax time.Duration) {
	b.ledger = l
	b.backoffUntil = min(b.backoffUntil, l.host.Now()+backoffMax)
	b.define(rules)
	b.markChanged("")
}

// define always makes new buckets, so those of a Copy are not shared afterwards.
func (b *Balance) define(rules Rules) {
	now := b.ledger.host.Now()
	buckets := slices.Grow([]bucket(nil), len(rules.Budgets))
	for _, name := range slices.Sorted(maps.Keys(rules.Budgets)) {
		r := &rule{Budget: rules.Budgets[name], name: name, ledger: b.ledger}
		if r.isQuota() {
			r.zone = cmp.Or(zoneOf(r.Zone), time.UTC)
			b.ledger.calendar.needed = true
		}
		next := r.newBucket(now, rules.Loss)
		if before := b.find(name); before != nil {
			next = before.redefined(now, r)
		}
		next.pause(b.backoffUntil)
		buckets = append(buckets, next)
	}
	b.buckets = buckets
}

// follow applies rules to a balance of the ledger, if they are new.
func (b *Balance) follow(rules Rules) {
	differs := func(of bucket) bool { return of.rule.Budget != rules.Budgets[of.Name] }
	if len(b.buckets) == len(rules.Budgets) && !slices.ContainsFunc(b.buckets, differs) {
		return
	}
	b.define(rules)
	if b.expires > 0 {
		b.markChanged("")
	}
}

// markChanged ends each change. If the ledger begins to keep the balance, it counts as memory of user.
func (b *Balance) markChanged(user string) {
	b.prepaid = nil
	if b.key != "" {
		b.ledger.keep(b, user)
	} else if b.OnChange != nil {
		b.OnChange()
	}
}

// find returns the bucket with a name, or nil.
func (b *Balance) find(name string) *bucket {
	if i := slices.IndexFunc(b.buckets, func(of bucket) bool { return of.Name == name }); i >= 0 {
		return &b.buckets[i]
	}
	return nil
}

// Buckets yields the buckets by name.
func (b *Balance) Buckets(yield func(Bucket) bool) {
	for i := range b.buckets {
		if !yield(Bucket{&b.buckets[i]}) {
			return
		}
	}
}

// BackoffUntil returns the end of the latest backoff. Before it, rates do not refill and the caller must grant nothing.
func (b *Balance) BackoffUntil() time.Duration { return b.backoffUntil }

// FullAt returns from when on a new balance would be the same.
func (b *Balance) FullAt() time.Duration {
	at := b.backoffUntil
	for i := range b.buckets {
		at = max(at, b.buckets[i].fullAt())
	}
	return at
}

// User returns whose memory a balance of the ledger is.
func (b *Balance) User() string { return b.memory.User() }

// LateMax is how far back a cost may be charged. Only a bucket that fills faster than this overflows while a timer is
// late.
const LateMax = 10 * time.Millisecond

// Charge takes the cost of a user's request from all buckets. The request may have been due for as long as late. Charge
// adds the amounts to charged, by budget, and returns that map, which it makes if necessary.
func (b *Balance) Charge(
	user string, cost map[string]int64, late time.Duration, charged map[string]int64,
) map[string]int64 {
	if len(b.buckets) == 0 {
		return charged
	}
	charged = b.take(cost, late, charged)
	b.markChanged(user)
	return charged
}

// take is Charge, but leaves it to the caller to mark the record.
func (b *Balance) take(cost map[string]int64, late time.Duration, charged map[string]int64) map[string]int64 {
	if charged == nil {
		charged = make(map[string]int64, len(b.buckets))
	}
	now := b.ledger.host.Now()
	for view := range b.Buckets {
		of := view.of
		n := view.Cost(cost)
		at := now
		if late > 0 && view.RefillTime() < LateMax {
			at = max(now-late, of.pays(n))
		}
		charged[of.Name] = n
		*of = of.refilled(at)
		of.add(-n)
	}
	return charged
}

// Correction replaces the estimate of a grant with what its holder used.
type Correction struct {
	User    string
	Date    int64            // Date is the date of the grant, from Ledger.Date.
	Charged map[string]int64 // Charged is what Charge returned, by budget.
	// Used is keyed by the name of the cost. Without Refund, a cost that is missing stays as it was charged.
	Used   map[string]int64
	Refund bool // Refund says that nothing was used.

	// Cost gets the corrected cost, by budget. Pass a copy of Charged.
	Cost map[string]int64
	// Uncharged gets, by budget, what was used beyond the largest debt, or in a window that is over. Pass an empty map.
	Uncharged map[string]int64
}

// Correct applies a correction, and begins a backoff of that length unless it is 0.
func (b *Balance) Correct(c *Correction, backoff time.Duration) {
	if len(b.buckets) == 0 && backoff == 0 {
		return
	}
	now := b.ledger.host.Now()
	if backoff > 0 {
		b.backoffUntil = max(b.backoffUntil, now+backoff)
	}
	for view := range b.Buckets {
		of := view.of
		*of = of.refilled(now)
		of.pause(b.backoffUntil)
		charged, wasCharged := c.Charged[of.Name]
		used, reported := c.Used[view.Counts()]
		if !wasCharged || (!reported && !c.Refund) {
			continue
		}
		c.Cost[of.Name] = used
		uncharged := used - charged
		if of.covers(c.Date) {
			uncharged = of.add(charged - used)
		}
		if uncharged > c.Uncharged[of.Name] {
			c.Uncharged[of.Name] = uncharged
		}
	}
	b.markChanged(c.User)
}

// Fill fills the bucket with a name, or all for "", and cancels their debt. A backoff goes on.
func (b *Balance) Fill(name string) {
	if b.key != "" {
		b.follow(b.ledger.host.Rules(b.key))
	}
	for i := range b.buckets {
		if of := &b.buckets[i]; name == "" || name == of.Name {
			of.fill(b.ledger.host.Now())
		}
	}
	b.markChanged("")
}

// TopUp adds an amount to the bucket with a name, which must exist, and returns how much it has added. A rate holds no
// more than its burst. A quota is that much higher until its window ends, up to AmountMax. Only a quota takes a
// negative amount, which takes back at most its top-ups.
func (b *Balance) TopUp(name string, amount int64) (added int64, after BudgetStatus) {
	now := b.ledger.host.Now()
	of := b.find(name)
	*of = of.refilled(now)
	added = of.topUp(amount)
	b.markChanged("")
	return added, Bucket{of}.Status(now)
}

// Record is the stored form of a Balance, to be embedded in a caller's record.
type Record struct {
	Buckets      []bucket      `json:"b,omitempty"`
	BackoffUntil time.Duration `json:"u,omitempty"`
}

// Record returns the stored form. Encode it before the balance changes again.
func (b *Balance) Record() Record {
	if b.prepaid != nil {
		return Record{b.prepaid.buckets, b.backoffUntil}
	}
	return Record{b.buckets, b.backoffUntil}
}

// Restore takes over a record that was stored under the same rules. It does not count as a change.
func (b *Balance) Restore(stored Record) {
	for _, from := range stored.Buckets {
		if of := b.find(from.Name); of != nil {
			from.Name = of.Name
			from.rule = of.rule
			*of = from
		}
	}
	b.backoffUntil = stored.BackoffUntil
}

// Copy returns the tokens and the backoff of a balance of the ledger, as a balance for the caller to hold.
func (b *Balance) Copy() Balance { return Balance{buckets: b.buckets, backoffUntil: b.backoffUntil} }
