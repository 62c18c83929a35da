package semaphore

import (
	"cmp"
	"iter"
	"math"
	"time"
)

// To judge a grant, the model (sim_model_test.go) must know how many tokens each budget has. So it keeps books of its
// own, which follow the manual and share no code with the rules. A budget is a rate, which refills steadily, or a
// quota, which is reset in each calendar window. A top-up is an amount that an operator adds to a balance.

// bounds is a value that the books may not know exactly. Say a tenant's rate is full at 10, and its burst becomes 20.
// The state may have dropped the full balance to save memory, and then starts it at 20. So the bounds are 10 and 20.
type bounds[T float64 | time.Duration] struct{ least, most T }

// exactly returns the bounds of a number of tokens that is known.
func exactly(n float64) bounds[float64] { return bounds[float64]{least: n, most: n} }

const roundingError = 1e-6 // tokens

// account is the balance of one budget.
type account struct {
	Budget
	balance   bounds[float64]
	windowEnd int64 // of a quota, in Unix seconds

	// topUps is the amount by which top-ups have raised a quota above its capacity, until its present window ends.
	topUps bounds[float64]
	book   *book

	// payers has the leases that the account has paid for since it was created or filled. Only those get a refund. A
	// lease is false if it may or may not get one.
	payers map[*modelRequest]bool
}

// accountName is a budget of a tenant, or with the tenant "" one of the semaphore.
type accountName struct{ tenant, budget string }

// book is what the model knows of a semaphore.
type book struct {
	Definition
	name         string
	declared     bool
	orphaned     bool  // its template was deleted, so it exists only as long as it is busy
	ownPause     *bool // ownPause is nil unless this one name of a template was paused or resumed.
	accounts     map[accountName]*account
	backoffUntil bounds[time.Duration]

	// A changed template reaches the name at some instant up to unsweptUntil. It is 0 once that has surely happened.
	unsweptUntil time.Duration

	mayHavePrepaid bool // This leader may have stored a rate's tokens as spent in advance. See failOver.

	// toppedUp is the sum of all positive top-ups of this semaphore's quotas. No account's topUps can exceed it, so
	// markUnknown uses it as the upper bound.
	toppedUp float64

	lostData bool // A loss of data has emptied the budgets, so a refill may keep what a quota has spent.
}

var (
	tenantNames = []string{"0", "1", "2"}
	zoneOffsets = map[string]int64{"": 0, "Asia/Kolkata": 5*3600 + 1800}
)

func (a *account) capacity() float64 { return float64(cmp.Or(a.Burst, a.Amount)) }
func (a *account) mayBeFull() bool   { return a.balance.most >= a.capacity()-roundingError }
func (a *account) window() int64     { return map[string]int64{"hour": 3600, "day": 24 * 3600}[a.Window] }
func (a *account) isQuota() bool     { return a.Window != "" }

// debtMax returns the largest debt: by default a day's refill and at least ten times the capacity.
func (a *account) debtMax() float64 {
	period := cmp.Or(a.Per, time.Duration(a.window())*time.Second)
	perDay := math.Floor(float64(a.Amount) * 24 * 3600 / period.Seconds())
	return cmp.Or(float64(a.DebtMax), max(perDay, 10*a.capacity()))
}

// debtMaxOf returns the largest debt that the report of a holder can leave.
func (a *account) debtMaxOf(h Holder) float64 {
	if !h.Trusted {
		return cmp.Or(float64(a.DebtMax), a.capacity())
	}
	return a.debtMax()
}

// fill enters an operator's refill. state_usage_quota_model_test.go checks exactly what a quota keeps after a loss of
// data.
func (a *account) fill() {
	full := a.full()
	mayKeepSpent := a.book.lostData && a.isQuota()
	if mayKeepSpent {
		full.least = a.balance.least
	}
	if mayKeepSpent || a.mayBeFull() { // The refill may have given the running leases nothing back.
		a.doubtPayers()
	} else {
		clear(a.payers)
	}
	a.balance = full
}

func (a *account) doubtPayers() {
	for r := range a.payers {
		a.payers[r] = false
	}
}

// full returns the balance at which refills and refunds stop: the capacity, plus a quota's top-ups. A quota can hold
// more, if an edit of its window has ended a top-up but kept the tokens (carryOver). That balance is then not cut.
func (a *account) full() bounds[float64] {
	if !a.isQuota() {
		return exactly(a.capacity())
	}
	return bounds[float64]{
		least: max(a.capacity()+a.topUps.least, a.balance.least),
		most:  max(a.capacity()+a.topUps.most, a.balance.most),
	}
}

// markUnknown widens the bounds to every balance that the budget can have.
func (a *account) markUnknown() {
	if a.isQuota() {
		a.topUps = bounds[float64]{0, a.book.toppedUp}
	}
	a.balance = bounds[float64]{math.Inf(-1), a.capacity() + a.topUps.most}
}

// add adds least and most to the bounds of the balance, which stay between the largest debt and the full balance.
func (a *account) add(least, most float64) { a.addWithin(least, most, a.debtMax()) }

func (a *account) addWithin(least, most, debtMax float64) {
	changed := func(before, n, full float64) float64 {
		floor := min(before, -debtMax) // A debt that is larger already stays.
		return max(floor, min(full, before+n))
	}
	full := a.full()
	a.balance.least = changed(a.balance.least, least, full.least)
	a.balance.most = changed(a.balance.most, most, full.most)
}

// topUp enters a top-up in the books. The operator asked for amount, and the state says that it applied added. topUp
// reports whether added is a possible result.
func (a *account) topUp(amount, added int64) bool {
	asked, n := float64(amount), float64(added)
	if !a.isQuota() {
		a.add(asked, asked)
		return 0 <= added && added <= amount
	}
	// A positive amount is applied in full. A negative one takes back no more than earlier top-ups have added: if those
	// are between 3 and 5, then asking for -10 must add between -5 and -3.
	allowed := max(asked, -a.topUps.most) <= n && n <= max(asked, -a.topUps.least)
	a.book.toppedUp += max(0, n)
	a.topUps = bounds[float64]{max(0, a.topUps.least+n), a.topUps.most + n}
	a.balance = bounds[float64]{a.balance.least + n, a.balance.most + n}
	return allowed
}

// openWindow moves a quota to the window around a date.
func (a *account) openWindow(date int64) {
	if a.isQuota() {
		elapsed := (date + zoneOffsets[a.Zone]) % a.window()
		a.windowEnd = date - elapsed + a.window()
	}
}

// carryOver carries old's balance over to a. Between two quotas the spent amount stays, and otherwise the balance.
func (a *account) carryOver(old *account) {
	if old.isQuota() && a.isQuota() {
		more := float64(a.Amount - old.Amount)
		a.balance = bounds[float64]{old.balance.least + more, old.balance.most + more}
		if a.Window == old.Window && a.Zone == old.Zone {
			a.topUps = old.topUps
		}
		return
	}
	a.balance = exactly(0)
	if a.isQuota() { // it has whole tokens only
		a.add(math.Floor(old.balance.least-roundingError), math.Floor(old.balance.most+roundingError))
	} else {
		a.add(old.balance.least, old.balance.most)
	}
}

// narrowTo reports whether the balance that the state shows is within the bounds, and if so narrows the bounds to it.
func (a *account) narrowTo(status BudgetStatus) bool {
	// The state also shows the sum of the window's top-ups, which is checked and narrowed first.
	shown, shownTopUps := float64(status.Balance), float64(status.TopUp)
	if shownTopUps < a.topUps.least || shownTopUps > a.topUps.most {
		return false
	}
	a.topUps = exactly(shownTopUps)
	// The state rounds down, so a rate may have up to one token more than is shown. A quota has whole tokens only.
	if shown > a.balance.most+roundingError || shown+1 < a.balance.least-roundingError {
		return false
	}
	if a.isQuota() && shown < a.balance.least {
		return false
	}
	a.balance = bounds[float64]{least: max(a.balance.least, shown), most: min(a.balance.most, shown+1)}
	if a.isQuota() {
		a.balance.most = shown
	}
	return true
}

// define applies a definition at a date.
func (b *book) define(d Definition, date int64) {
	accounts := map[accountName]*account{}
	open := func(tenant string, budgets map[string]Budget) {
		for budget, defined := range budgets {
			name, a := accountName{tenant, budget}, &account{Budget: defined, book: b, payers: map[*modelRequest]bool{}}
			a.balance = exactly(a.capacity())
			a.openWindow(date)
			sameOwner := tenant == "" || d.ShareBy == b.ShareBy // Another ShareBy makes new tenants.
			if old := b.accounts[name]; old != nil && sameOwner {
				a.carryOver(old)
				a.payers = old.payers
				if old.mayBeFull() && b.mayDrop(name) {
					a.balance.most = max(a.balance.most, a.capacity())
				}
			}
			accounts[name] = a
		}
	}
	open("", d.LimitsOrNone().Budgets)
	for _, tenant := range tenantNames {
		own, named := d.LimitsOrNone().TenantBudgets[tenant]
		if !named {
			own = d.LimitsOrNone().TenantBudgets["*"]
		}
		open(tenant, own)
	}
	b.Definition, b.accounts = d, accounts
	b.unsweptUntil = 0
	b.doubtDroppablePayers()
}

// doubtDroppablePayers follows an edit or a refill. If the state has dropped a tenant's full balance, or drops it
// later, it cannot tell any more whether that balance has paid for an older lease.
func (b *book) doubtDroppablePayers() {
	for name, a := range b.accounts {
		if name.tenant != "" {
			a.doubtPayers()
		}
	}
}

// mayDrop reports whether the state may drop a balance once it is full.
func (b *book) mayDrop(name accountName) bool { return name.tenant != "" || isTemplateName(b.name) }

// markAccountsUnknown is for a change after which any balance is right.
func (b *book) markAccountsUnknown() {
	for _, a := range b.accounts {
		a.markUnknown()
	}
}

// failOver allows for the refill of up to 100 ms that the old leader may have stored as spent in advance.
func (b *book) failOver() {
	for _, a := range b.accounts {
		if b.mayHavePrepaid && !a.isQuota() {
			a.balance.least -= math.Floor(float64(a.Amount) * float64(100*time.Millisecond) / float64(a.Per))
		}
	}
	b.mayHavePrepaid = false
}

// refill adds what the budgets gain between from and to. date is the wall clock at to, in Unix seconds. A backoff stops
// the semaphore's common rates, but not those of tenants.
func (b *book) refill(from, to time.Duration, date int64) {
	for name, a := range b.accounts {
		tokens := func(backoffUntil time.Duration) float64 {
			if name.tenant != "" {
				backoffUntil = 0
			}
			return float64(a.Amount) * float64(max(0, to-max(from, backoffUntil))) / float64(a.Per)
		}
		if !a.isQuota() {
			// The latest end of the backoff gives the fewest tokens, and the earliest end gives the most.
			a.add(tokens(b.backoffUntil.most), tokens(b.backoffUntil.least))
		} else if date >= a.windowEnd {
			a.topUps = exactly(0)
			a.balance = exactly(a.capacity())
			a.openWindow(date)
			if to <= b.unsweptUntil {
				// A changed template may not have reached this name yet. If it arrives only in the new window, the
				// state carries the old budget's balance over, so the quota need not be full.
				a.markUnknown()
			}
		}
	}
}

// costs yields the accounts that a request pays, with what it pays to each.
func (b *book) costs(r *modelRequest) iter.Seq2[accountName, int64] {
	return func(yield func(accountName, int64) bool) {
		for name, a := range b.accounts {
			cost, named := r.Cost[cmp.Or(a.Counts, name.budget)]
			if !named {
				cost = 1
			}
			applies := name.tenant == "" || name.tenant == r.tenant()
			if applies && !yield(name, cost) {
				return
			}
		}
	}
}

// mayPayFromFullBucket reports whether one of the accounts that a request pays may be full.
func (b *book) mayPayFromFullBucket(r *modelRequest) bool {
	for name := range b.costs(r) {
		if b.accounts[name].mayBeFull() {
			return true
		}
	}
	return false
}

// charge takes the cost of a granted request from its accounts, and returns that cost by budget.
func (b *book) charge(r *modelRequest) map[string]int64 {
	charged := map[string]int64{}
	for name, cost := range b.costs(r) {
		charged[name.budget] = cost
		b.accounts[name].add(-float64(cost), -float64(cost))
		b.accounts[name].payers[r] = true
	}
	b.mayHavePrepaid = b.mayHavePrepaid || r.mayBePrepaid()
	return charged
}

// blockedByBudgetOrBackoff reports whether a budget or a backoff surely stops a request, and whether one may. With
// ownOnly, only the tenant's own budgets count.
func (b *book) blockedByBudgetOrBackoff(r *modelRequest, now time.Duration, ownOnly bool) (surely, maybe bool) {
	if !ownOnly {
		surely, maybe = now < b.backoffUntil.least, now < b.backoffUntil.most
	}
	if b.observes(r) {
		return surely, maybe
	}
	surelyShort, maybeShort := b.blockedByBudget(r, ownOnly)
	return surely || surelyShort, maybe || maybeShort
}

// blockedByBudget is blockedByBudgetOrBackoff for the budgets alone, whether or not they are enforced.
func (b *book) blockedByBudget(r *modelRequest, ownOnly bool) (surely, maybe bool) {
	for name, cost := range b.costs(r) {
		a := b.accounts[name]
		if ownOnly && name.tenant == "" {
			continue
		}
		surely = surely || a.balance.most+roundingError < float64(cost)
		maybe = maybe || a.balance.least < float64(cost)
	}
	return surely, maybe
}

// correctCost replaces what a lease was charged by what it used. A nil used refunds everything. If sure is false, the
// state may ignore the report, so the bounds widen to cover both outcomes.
func (b *book) correctCost(l *modelLease, charged, used map[string]int64, sure bool) {
	for name := range b.costs(l.request) {
		a := b.accounts[name]
		paid, wasCharged := charged[name.budget]
		cost, reported := used[cmp.Or(a.Counts, name.budget)]
		leftOutOfReport := used != nil && !reported
		windowIsOver := a.isQuota() && l.date < a.windowEnd-a.window()
		if !wasCharged || leftOutOfReport || windowIsOver {
			continue
		}
		refund := float64(paid - cost)
		surelyPaid, mayHavePaid := a.payers[l.request]
		debtMax := a.debtMaxOf(l.Holder)
		switch {
		case refund > 0 && !mayHavePaid:
		case sure && (refund <= 0 || surelyPaid):
			a.addWithin(refund, refund, debtMax)
		default:
			a.addWithin(min(0, refund), max(0, refund), debtMax)
		}
	}
}
