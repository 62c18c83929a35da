package budget

import (
	"cmp"
	"math/bits"
	"time"
)

// This file has the arithmetic of the two kinds of budget. A rate refills steadily. A quota is reset at the end of each
// calendar window, and an operator's top-up raises it until then. Times are on the leader's clock, and dates are Unix
// seconds. A negative balance is a debt. No timer refills a bucket: its tokens are computed when somebody asks.
//
// Rates use integers, so that rounding loses no token. Say a rate gives 3 tokens per 1,000 ns, and is empty at time 0.
// At 400 ns it has gained 3*400 = 1,200 thousandths of a token, so Balance is 1 and Fraction is 200. The second token
// needs (1,000-200)/3 ns more, rounded up to 267. Such products can exceed 64 bits, so the code keeps them in two
// halves, hi and lo.

// Bucket is a read-only view of the tokens of one budget. It is valid until its Balance is defined again. The zero
// value stands for no bucket.
type Bucket struct{ bucket *bucket }

// Name returns the name of the budget.
func (b Bucket) Name() string { return b.bucket.Name }

// Counts returns the name of the cost that the bucket is charged, such as "tokens". Default: the budget's own name.
func (b Bucket) Counts() string { return cmp.Or(b.bucket.rule.Counts, b.bucket.Name) }

// Cost returns what the bucket is charged for a request: 1, unless the request names its cost.
func (b Bucket) Cost(cost map[string]int64) int64 {
	if n, ok := cost[b.Counts()]; ok {
		return n
	}
	return 1
}

// Capacity returns the most tokens that the bucket holds without a top-up. No request may cost more.
func (b Bucket) Capacity() int64 { return b.bucket.rule.Capacity() }

// Per returns the period of a rate.
func (b Bucket) Per() time.Duration { return b.bucket.rule.Per }

// IsQuota reports whether the bucket is reset with each calendar window, instead of refilling steadily.
func (b Bucket) IsQuota() bool { return b.bucket.rule.isQuota() }

// TakesRefund reports whether a refund for a grant would reach the bucket at the time now. A bucket takes none for a
// grant that it did not pay, and a quota none for an earlier window.
func (b Bucket) TakesRefund(now time.Duration, g Grant) bool {
	present := b.bucket.refilled(now)
	return present.paidFor(g) && present.inCurrentWindow(g.Date)
}

// Tokens returns what the bucket holds at a time. A debt is negative.
func (b Bucket) Tokens(at time.Duration) int64 { return b.bucket.refilled(at).Balance }

// ReadyAt returns when the bucket can pay a cost, which may be in the past. A cost of 0 waits for the end of a debt. A
// cost above the capacity counts as taken piece by piece from now on. The result is the largest Duration if the wait is
// too long to express.
func (b Bucket) ReadyAt(cost int64) time.Duration {
	if cost <= b.Capacity() {
		return b.bucket.availableAt(cost)
	}
	present := b.bucket.refilled(b.bucket.rule.ledger.host.Now())
	return present.availableAt(cost)
}

// RefillTime returns how long the empty bucket takes to fill, up to PeriodMax.
func (b Bucket) RefillTime() time.Duration {
	return time.Duration(min(b.Seconds(b.Capacity()), PeriodMax.Seconds()) * float64(time.Second))
}

// Seconds returns how long the budget takes to refill the given number of tokens. That number is capped at the capacity
// plus a guest's largest debt, so that one absurd report cannot upset the order of the tenants for long.
func (b Bucket) Seconds(tokens int64) float64 {
	r := b.bucket.rule
	return float64(min(tokens, r.Capacity()+r.guestDebtMax())) / float64(r.Amount) * r.Period().Seconds()
}

// Lost reports whether the bucket is a quota that a loss of data has emptied in the present window, and that no
// operator has filled since.
func (b Bucket) Lost(now time.Duration) bool {
	present := b.bucket.refilled(now)
	return present.awaitsRefill()
}

// Status describes the bucket for people.
func (b Bucket) Status(now time.Duration) BudgetStatus {
	present := b.bucket.refilled(now)
	status := BudgetStatus{Name: present.Name, Budget: present.rule.Budget, Balance: present.Balance}
	status.TopUp = present.TopUp
	if present.Balance < b.Capacity() {
		nextTokenAt := present.availableAt(max(0, present.Balance) + 1)
		status.Refill = min(nextTokenAt-now, PeriodMax)
	}
	return status
}

// rule is a Budget as buckets use it. Any number of buckets may share one rule.
type rule struct {
	Budget
	name   string
	zone   *time.Location // zone is nil unless the budget is a quota.
	ledger *Ledger
}

// bucket is the tokens of a budget at a time. The arithmetic is exact, so it does not matter how often one looks.
type bucket struct {
	Name     string        `json:"n"`
	Balance  int64         `json:"b"`
	Fraction uint64        `json:"f,omitempty"` // Fraction is a part of the next token, in units of 1/Per.
	At       time.Duration `json:"t"`           // At is when a rate begins to refill, or when a quota was Filled.
	Until    int64         `json:"w,omitempty"` // Until is the date at which a quota's window ends.
	Lost     bool          `json:"l,omitempty"` // Lost says that data was lost in that window.
	Filled   bool          `json:"r,omitempty"` // Filled says that an operator has filled the quota since then.
	TopUp    int64         `json:"x,omitempty"` // TopUp raises a quota in that window.

	// Spent is what a Lost quota is known to have spent. It stops changing once the quota is Filled. See fill.
	Spent int64 `json:"s,omitempty"`
	// Unpaid is a fence. The bucket was created or filled after the grants up to it, and so did not pay for them.
	Unpaid int64 `json:"p,omitempty"`

	rule *rule
}

func (b *bucket) paidFor(g Grant) bool { return g.Fence > b.Unpaid }

// ceiling returns the highest balance to which tokens may be added. A quota can hold more than its amount plus TopUp,
// because an edit of its window or zone resets TopUp and leaves the tokens.
func (b *bucket) ceiling() int64 {
	if b.rule.isQuota() {
		return max(b.rule.Amount+b.TopUp, b.Balance)
	}
	return b.rule.Capacity()
}

// newBucket returns a bucket that is full, unless its balance may have been lost.
func (r *rule) newBucket(now time.Duration, lost Loss) bucket {
	b := bucket{Name: r.name, Balance: r.Capacity(), At: now, rule: r}
	if r.isQuota() {
		start, end := r.window(r.ledger.calendar.unixAt(now))
		b.Until = end
		if lost.Date > 0 && lost.Date >= start {
			b.empty(now)
		}
	} else if lost.At > 0 && now < lost.At+LossKept {
		b.Balance = 0
		b.At = lost.At
	}
	return b.refilled(now)
}

// redefined returns the bucket under the rule r. A quota that stays a quota keeps what was spent: 40 left of 100 become
// 940 of 1,000. Any other bucket keeps its balance, as far as r allows. With keepDebt, it keeps any debt.
func (b bucket) redefined(now time.Duration, r *rule, keepDebt bool) bucket {
	b = b.refilled(now)
	old := b.rule
	next := r.newBucket(now, Loss{})
	if old.isQuota() && r.isQuota() {
		if old.Window != r.Window || cmp.Or(old.Zone, "UTC") != cmp.Or(r.Zone, "UTC") {
			b.Until = next.Until
			b.TopUp = 0
		}
		b.rule = r
		b.Balance = max(-AmountMax, b.Balance+r.Amount-old.Amount)
		return b
	}
	if !old.isQuota() { // Convert the fraction from units of 1/old.Per to units of 1/r.Per.
		hi, lo := bits.Mul64(b.Fraction, uint64(r.Per))
		next.Fraction, _ = bits.Div64(hi, lo, uint64(old.Per))
	}
	next.Unpaid = b.Unpaid
	next.Balance = b.Balance
	if !keepDebt && b.Balance < -r.debtMax() {
		next.Balance = -r.debtMax()
		next.Fraction = 0
	}
	next.Balance = min(next.Balance, r.Capacity())
	next.add(0) // This clears the fraction of a full bucket.
	return next
}

// loadStored sets a new bucket to the stored tokens. They may have been stored under an older rule, since an edit
// reaches the balances only gradually. amount is the Amount of that older rule if it was a quota, and otherwise 0.
//
// converted says that the older rule had another window, or was of the other kind. The tokens then move to the current
// window, or begin to refill now, as in redefined. The result depends on the time, so the caller must store it.
func (b *bucket) loadStored(stored bucket, amount int64) (converted bool) {
	// The edit came just before the last leader's last write. So a window that was open then was open at the edit.
	endedBeforeEdit := stored.Until <= b.rule.ledger.calendar.latest
	switch {
	case amount > 0 && b.rule.isQuota():
		stored.Balance = max(-AmountMax, stored.Balance+b.rule.Amount-amount)
	case amount > 0 && endedBeforeEdit: // The quota was full again when it became a rate.
		stored.Balance = min(amount, b.rule.Capacity())
	default:
		stored.Balance = min(stored.Balance, b.rule.Capacity())
	}
	converted = stored.Until != b.Until
	staysQuota := stored.Until > 0 && b.rule.isQuota()
	if converted && staysQuota { // A window that is simply over stays as it was stored, and refilled resets it.
		converted = !endedBeforeEdit && b.inCurrentWindow(stored.Until-1)
	}
	if converted {
		stored.Until = b.Until
		stored.TopUp = 0
	}
	if converted && !staysQuota {
		stored.At = b.At
		stored.Lost = false
		stored.Spent = 0
	}
	if stored.Fraction >= uint64(b.rule.Per) {
		stored.Fraction = 0
	}
	stored.Name = b.Name
	stored.rule = b.rule
	*b = stored
	b.add(0) // This clears the fraction of a full bucket.
	return converted
}

// refilled returns the bucket as it is at now.
func (b bucket) refilled(now time.Duration) bucket {
	if b.rule.isQuota() {
		if date := b.rule.ledger.calendar.unixAt(now); date >= b.Until {
			_, b.Until = b.rule.window(date)
			b.Balance = b.rule.Amount
			b.Lost = false
			b.Filled = false
			b.TopUp = 0
			b.Spent = 0
		}
		return b
	}
	if now <= b.At {
		return b
	}
	hi, lo := bits.Mul64(uint64(b.rule.Amount), uint64(now-b.At))
	lo, carry := bits.Add64(lo, b.Fraction, 0)
	const ample = 1 << 62 // ample is enough tokens to fill any bucket, however negative its balance is.
	tokens := uint64(ample)
	if per := uint64(b.rule.Per); hi+carry < per { // Otherwise the quotient would overflow.
		tokens, b.Fraction = bits.Div64(hi+carry, lo, per)
	}
	b.At = now
	b.add(int64(min(tokens, ample)))
	return b
}

// add adds tokens, up to the ceiling.
func (b *bucket) add(tokens int64) {
	ceiling := b.ceiling()
	b.Balance += tokens
	if b.Balance >= ceiling {
		b.Balance = ceiling
		b.Fraction = 0
	}
}

// spend takes tokens for a caller, or gives them back if the number is negative. It leaves no larger debt than debtMax,
// unless the debt is larger already, and returns the tokens that did not fit.
func (b *bucket) spend(tokens, debtMax int64) (uncharged int64) {
	before := b.Balance
	uncharged = max(0, tokens-max(0, before+debtMax))
	if uncharged > 0 && before >= -debtMax { // The debt is now exactly debtMax.
		b.Fraction = 0
	}
	b.add(uncharged - tokens)
	if b.awaitsRefill() {
		b.Spent = max(0, b.Spent+before-b.Balance)
	}
	return uncharged
}

// pause keeps a rate from refilling before a time, which may be in the future.
func (b *bucket) pause(until time.Duration) {
	if !b.rule.isQuota() {
		b.At = max(b.At, until)
	}
}

// awaitsRefill reports whether the bucket is a quota that a loss of data has emptied, and that nobody has filled since.
func (b *bucket) awaitsRefill() bool { return b.Lost && !b.Filled }

// empty removes all tokens after a loss of data, since they may have been spent. It keeps a debt. A quota remembers
// what it has spent, and loses its top-ups. What was spent of those becomes a debt, which replayed top-ups pay.
func (b *bucket) empty(now time.Duration) {
	if b.rule.isQuota() {
		*b = b.refilled(now)
		b.Balance -= b.TopUp
		if !b.awaitsRefill() {
			b.Spent = max(0, b.rule.Amount-b.Balance)
		}
		b.Lost = true
		b.Filled = false
		b.TopUp = 0
	}
	b.Balance = min(b.Balance, 0)
	b.Fraction = 0
	b.pause(now)
}

// fill fills the bucket, and returns what it has kept as spent. lastFence is the fence of the latest grant.
//
// The first fill after a loss of data only undoes the emptying: a quota of 1,000 that is known to have spent 600 gets
// 400. Further fills within LossKept keep those 600 too, because a command may be repeated.
func (b *bucket) fill(now time.Duration, lastFence int64) (kept int64) {
	*b = b.refilled(now)
	undoesLoss := b.awaitsRefill()
	if undoesLoss {
		b.At = now
	} else if now >= b.At+LossKept {
		b.Spent = 0
	}
	full := max(b.Balance, b.ceiling()-b.Spent)
	if full > b.Balance && !undoesLoss { // The running leases have now got back what they paid.
		b.Unpaid = max(b.Unpaid, lastFence)
	}
	b.Balance = full
	b.Fraction = 0
	b.Filled = b.Lost
	return b.ceiling() - b.Balance
}

// topUp is Balance.TopUp for one bucket, which the caller has brought up to date with refilled.
func (b *bucket) topUp(amount int64) (added int64) {
	if !b.rule.isQuota() {
		added = min(amount, b.ceiling()-b.Balance)
		b.add(added)
		return added
	}
	room := max(0, AmountMax-b.ceiling())
	added = max(-b.TopUp, min(amount, room))
	b.TopUp += added
	b.Balance += added // All that was spent of a top-up becomes debt, even beyond DebtMax.
	return added
}

// availableAt returns when the balance reaches tokens if the capacity is ignored, or 0 if it has already. To ask for
// more than the capacity, first bring the bucket up to date with refilled.
func (b *bucket) availableAt(tokens int64) time.Duration {
	if tokens <= b.Balance {
		return 0
	}
	if b.rule.isQuota() {
		extraWindows := (tokens - max(0, b.Balance) - 1) / b.rule.Amount
		if extraWindows > int64(PeriodMax/b.rule.Period()) {
			return never
		}
		return b.windowEnd() + time.Duration(max(0, extraWindows))*b.rule.Period()
	}
	// The wait is x/Amount rounded up, which is (x-1)/Amount + 1, where x = (tokens-Balance)*Per - Fraction.
	hi, lo := bits.Mul64(uint64(tokens-b.Balance), uint64(b.rule.Per))
	lo, borrow := bits.Sub64(lo, b.Fraction+1, 0)
	if amount := uint64(b.rule.Amount); hi-borrow < amount {
		if wait, _ := bits.Div64(hi-borrow, lo, amount); wait < uint64(never-b.At) {
			return b.At + time.Duration(wait) + 1
		}
	}
	return never
}

// inCurrentWindow reports whether a grant at date counts against a quota's present window. For a rate, it is true.
func (b *bucket) inCurrentWindow(date int64) bool {
	if !b.rule.isQuota() {
		return true
	}
	start, _ := b.rule.window(b.Until - 1)
	return date >= start
}

// windowEnd returns when a quota's window ends, or 0 if the calendar has already reached that date.
func (b *bucket) windowEnd() time.Duration {
	if c := &b.rule.ledger.calendar; b.Until > c.latest {
		return c.leaderTimeAt(b.Until)
	}
	return 0
}

// fullAt returns the time from which the bucket equals a new bucket, and so need not be stored.
func (b *bucket) fullAt() time.Duration {
	// Until the window ends, a new bucket would be empty after a loss of data, and would lack a top-up.
	if b.Lost || b.ceiling() > b.rule.Capacity() {
		return b.windowEnd()
	}
	return b.availableAt(b.rule.Capacity())
}
