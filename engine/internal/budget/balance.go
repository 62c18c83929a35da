package budget

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine/internal/overload"
)

// Balance is the token buckets of one semaphore or tenant, which are charged together. It also has their backoff, a
// time without grants that a holder can ask for. Each change marks the balance's stored record for writing.
//
// A balance from Ledger.Open has a record of its own. A caller may instead hold a Balance as a value, and embed its
// Record in the caller's record. That caller sets OnChange, and calls Ledger.Define first. The zero value has no
// budgets, and neither Charge nor Correct without a backoff changes it.
type Balance struct {
	OnChange func() // OnChange marks the caller's record as changed. It is nil if there is no such record.

	ledger       *Ledger
	buckets      []bucket // buckets is sorted by name.
	backoffUntil time.Duration
	prepaid      *prepayment   // prepaid is nil unless charges are stored in advance (prepay.go).
	busyUntil    time.Duration // busyUntil is PrepayMax after the last ChargePrepaid.

	// Only a balance with a record of its own uses these fields.
	key     string
	memory  overload.Charge
	expires time.Duration // expires is the earliest time to drop the balance, or 0 if it is not in the ledger.
	changed bool          // changed says that the balance is in Ledger.changed.
	written bool          // written says that the balance has a stored record.
	stale   bool          // stale says that Ledger.Load converted the record, and that the result is not stored yet.
}

// Rules are the budgets that apply to a balance, by name.
type Rules struct {
	Budgets map[string]Budget
	Loss    Loss // Loss makes new buckets begin empty after a loss of data.
	// KeepsDebt lets a bucket keep a debt that is larger than its new budget allows. Default: the excess is forgiven.
	KeepsDebt bool
	// Unpaid is a fence. A new bucket takes no refund for the grants up to it, which may be older than its budget.
	Unpaid int64
}

// Grant identifies a charge, so that only the buckets that paid it take its refund.
type Grant struct {
	Fence int64 // Fence grows with each grant. With 0, no bucket takes a refund.
	Date  int64 // Date is from Ledger.Date.
}

// Loss says when the stored balances were lost. The zero value means that they never were, or that it no longer
// matters.
type Loss struct {
	At   time.Duration // At is a time on the host's clock. For LossKept after it, new rates refill from zero since At.
	Date int64         // Date is in Unix seconds. New quotas are empty in the window that contains it.
}

// LossKept is how long after a loss of data the new bucket of a rate is assumed to replace a lost bucket.
const LossKept = time.Hour

// Define applies rules to a balance that the caller holds, and cuts its backoff to backoffMax from now. A rate that
// stays keeps its tokens, and a quota what was spent.
func (l *Ledger) Define(b *Balance, rules Rules, backoffMax time.Duration) {
	b.ledger = l
	b.backoffUntil = min(b.backoffUntil, l.host.Now()+backoffMax)
	b.define(rules)
	b.markChanged("")
}

// define rebuilds the buckets under rules. It always allocates a new slice, so a Copy no longer shares its buckets.
func (b *Balance) define(rules Rules) {
	now := b.ledger.host.Now()
	buckets := slices.Grow([]bucket(nil), len(rules.Budgets))
	for _, name := range slices.Sorted(maps.Keys(rules.Budgets)) {
		r := &rule{Budget: rules.Budgets[name], name: name, ledger: b.ledger}
		if r.isQuota() {
			r.zone = cmp.Or(ZoneOf(r.Zone), time.UTC)
			b.ledger.calendar.needed = true
		}
		next := r.newBucket(now, rules.Loss)
		next.Unpaid = rules.Unpaid
		if before := b.find(name); before != nil {
			next = before.redefined(now, r, rules.KeepsDebt)
		}
		next.pause(b.backoffUntil)
		buckets = append(buckets, next)
	}
	b.buckets = buckets
}

// Inherit replaces the buckets with copies of the given ones, by their new names. Call Ledger.Define next, which drops
// those that its rules lack.
func (b *Balance) Inherit(buckets map[string]Bucket) {
	b.buckets = nil
	for name, from := range buckets {
		b.buckets = append(b.buckets, *from.bucket)
		b.buckets[len(b.buckets)-1].Name = name
	}
}

// Join adds copies of the buckets of other, whose names must differ from those of b. Call Ledger.Define next.
func (b *Balance) Join(other *Balance) { b.buckets = slices.Concat(b.buckets, other.buckets) }

// applyRules redefines a balance of the ledger, unless it already has the budgets in rules.
func (b *Balance) applyRules(rules Rules) {
	differs := func(bkt bucket) bool { return bkt.rule.Budget != rules.Budgets[bkt.Name] }
	if len(b.buckets) == len(rules.Budgets) && !slices.ContainsFunc(b.buckets, differs) {
		return
	}
	b.define(rules)
	if b.expires > 0 {
		b.markChanged("")
	}
}

// markChanged must follow each change, so that the record is written again. If the balance is new to the ledger, user
// is charged for its memory.
func (b *Balance) markChanged(user string) {
	b.prepaid = nil
	if b.key != "" {
		b.ledger.keep(b, user)
	} else if b.OnChange != nil {
		b.OnChange()
	}
}

// find returns the named bucket, or nil.
func (b *Balance) find(name string) *bucket {
	if i := slices.IndexFunc(b.buckets, func(bkt bucket) bool { return bkt.Name == name }); i >= 0 {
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

// Now returns the time on the host's clock. Ledger.Define must have been called.
func (b *Balance) Now() time.Duration { return b.ledger.host.Now() }

// BackoffUntil returns the end of the latest backoff. Before it, rates do not refill and the caller must grant nothing.
func (b *Balance) BackoffUntil() time.Duration { return b.backoffUntil }

// FullAt returns when all buckets are full and the backoff is over. From then on, dropping the balance loses nothing.
func (b *Balance) FullAt() time.Duration {
	at := b.backoffUntil
	for i := range b.buckets {
		at = max(at, b.buckets[i].fullAt())
	}
	return at
}

// User returns the user who is charged for the memory of a balance in the ledger.
func (b *Balance) User() string { return b.memory.User() }

// LateMax is how far a charge may be backdated to make up for a late timer. Say a bucket holds one token, and refills
// in 1 ms. If a waiter's timer fires 3 ms late, the full bucket has wasted 3 tokens, and callers get less than the
// rate. So a bucket that fills faster than LateMax is charged at the time when the waiter was due.
const LateMax = 10 * time.Millisecond

// Charge takes the cost of a user's request from all buckets. late is the delay of the timer that grants the request
// (see LateMax). Charge enters the amounts in charged, by budget, and returns that map, which it makes if necessary.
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
		bkt := view.bucket
		n := view.Cost(cost)
		at := now
		if late > 0 && view.RefillTime() < LateMax {
			at = max(now-late, bkt.availableAt(n))
		}
		charged[bkt.Name] = n
		*bkt = bkt.refilled(at)
		bkt.spend(n, AmountMax)
	}
	return charged
}

// Correction replaces the estimate of a grant with what its holder used.
type Correction struct {
	Grant
	User    string
	Guest   bool             // Guest says that Used is not trusted, so that it leaves a smaller debt by default.
	Charged map[string]int64 // Charged is what Charge returned, by budget.
	// Used is keyed by the name of the cost. Without Refund, a cost that is missing stays as it was charged.
	Used   map[string]int64
	Refund bool // Refund says that nothing was used.

	// Cost gets the corrected cost, by budget. Pass a copy of Charged.
	Cost map[string]int64
	// Uncharged gets, by budget, what was used beyond the largest debt, or in a window that is over. Pass an empty map.
	Uncharged map[string]int64
}

// Correct refunds or charges the difference between c.Charged and c.Used. Unless backoff is 0, it begins a backoff.
func (b *Balance) Correct(c *Correction, backoff time.Duration) {
	if len(b.buckets) == 0 && backoff == 0 {
		return
	}
	now := b.ledger.host.Now()
	if backoff > 0 {
		b.backoffUntil = max(b.backoffUntil, now+backoff)
	}
	for view := range b.Buckets {
		bkt := view.bucket
		*bkt = bkt.refilled(now)
		bkt.pause(b.backoffUntil)
		charged, wasCharged := c.Charged[bkt.Name]
		used, reported := c.Used[view.Counts()]
		if !wasCharged || (!reported && !c.Refund) {
			continue
		}
		c.Cost[bkt.Name] = used
		debtMax := bkt.rule.debtMax()
		if c.Guest {
			debtMax = bkt.rule.guestDebtMax()
		}
		uncharged := used - charged
		if bkt.inCurrentWindow(c.Date) && (used > charged || bkt.paidFor(c.Grant)) {
			uncharged = bkt.spend(used-charged, debtMax)
		}
		if uncharged > c.Uncharged[bkt.Name] {
			c.Uncharged[bkt.Name] = uncharged
		}
	}
	b.markChanged(c.User)
}

// Fill fills the named bucket, or all buckets for "", and cancels their debt. A backoff goes on. The grants up to
// lastFence get no refund afterwards.
//
// After a loss of data, a quota keeps what it is known to have spent. Fill adds those amounts to kept, by budget.
func (b *Balance) Fill(name string, lastFence int64, kept map[string]int64) {
	if b.key != "" {
		b.applyRules(b.ledger.host.Rules(b.key))
	}
	for i := range b.buckets {
		bkt := &b.buckets[i]
		if name != "" && name != bkt.Name {
			continue
		}
		if n := bkt.fill(b.ledger.host.Now(), lastFence); n > 0 {
			kept[bkt.Name] = min(kept[bkt.Name]+n, AmountMax)
		}
	}
	b.markChanged("")
}

// TopUp adds an amount to the named bucket, which must exist, and returns how much it has added. A rate holds no
// more than its burst. A quota is that much higher until its window ends, up to AmountMax. Only a quota takes a
// negative amount, which takes back at most its top-ups.
func (b *Balance) TopUp(name string, amount int64) (added int64, after BudgetStatus) {
	now := b.ledger.host.Now()
	bkt := b.find(name)
	*bkt = bkt.refilled(now)
	added = bkt.topUp(amount)
	b.markChanged("")
	return added, Bucket{bkt}.Status(now)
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

// With returns the record with the buckets of another balance too, whose names must differ. Balance.Restore takes only
// the buckets that the balance has.
func (r Record) With(other *Balance) Record {
	if len(other.buckets) > 0 {
		r.Buckets = slices.Concat(r.Buckets, other.Record().Buckets)
	}
	return r
}

// Restore takes over a record that was stored under the same rules. It does not count as a change.
func (b *Balance) Restore(stored Record) {
	for _, from := range stored.Buckets {
		if bkt := b.find(from.Name); bkt != nil {
			from.Name = bkt.Name
			from.rule = bkt.rule
			*bkt = from
		}
	}
	b.backoffUntil = stored.BackoffUntil
}

// Copy returns the tokens and the backoff of a balance of the ledger, as a balance for the caller to hold.
func (b *Balance) Copy() Balance { return Balance{buckets: b.buckets, backoffUntil: b.backoffUntil} }
