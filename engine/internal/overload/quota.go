// Package overload decides whom a server refuses first when it runs short of memory, connections or semaphores. A Quota
// counts what each user has of one such resource. It has nothing to do with the manual's calendar quotas, which are in
// package budget.
package overload

import (
	"cmp"
	"fmt"

	"github.com/permitd/permitd/engine/internal/apierror"
)

// With a hard limit, one greedy user would lock out everybody else. So beyond its limit a Quota has a reserve of
// Limit/reserveDivisor. There, a user is admitted only if that user's own amount is at most reserveFactor times the
// room that is left.
//
// Say the limit is 8,000, so the reserve ends at 9,000. A first greedy user is stopped at 8,000. A second gets 800,
// which is 4 times the remaining 200. A third gets 160, and there is still room for users who need little.
const (
	reserveDivisor = 8
	reserveFactor  = 4
)

// A server can run short of memory before a Quota reaches its limit. It then freezes its quotas against the user who
// takes the most memory overall, the culprit. The culprit may raise a quota's total only to what it was at the freeze,
// or to Limit/floorDivisor if that is more. For other users, the reserve begins Limit/headroomDivisor above that.
// Frozen at 4,000 of 8,000, the culprit is stopped at a total of 4,000, and the reserve begins at 4,500.
// All quotas have the same culprit, or a leak of connections would be charged to whoever has the most leases.
const (
	floorDivisor    = 32
	headroomDivisor = 16
)

// Quota counts what each user has of a shared resource. Up to Limit everybody is admitted. Beyond it there is a reserve
// of an eighth, in which the heaviest users are refused first. The zero value has no limit. It is not safe for
// concurrent use, and must not be copied once it has a Charge.
type Quota struct {
	Limit int // Limit is 0 if there is no limit.
	Max   int // Max ends the reserve early. It is at least Limit, or 0 for a whole reserve.

	culprit      string // culprit is the user given to Freeze, or "" if the quota is not frozen.
	culpritLimit int    // culpritLimit is the total up to which the culprit is admitted.
	used         int
	byUser       map[string]int
	parent       *Quota // parent is set by PartOf.
}

// PartOf returns a quota whose charges also count against parent.
func PartOf(parent *Quota) Quota { return Quota{parent: parent} }

// Freeze stops culprit from raising the total above what it is now, and leaves others a sixteenth of Limit more before
// their reserve begins. The culprit need not have any of this resource. "" ends the freeze; until then, freezing again
// changes only the culprit.
func (q *Quota) Freeze(culprit string) {
	if q.culprit == "" {
		q.culpritLimit = max(q.used, q.Limit/floorDivisor)
	}
	q.culprit = culprit
}

func (q *Quota) isCulprit(user string) bool { return q.culprit != "" && user == q.culprit }

// LimitFor returns the total up to which user is always admitted. The user "" stands for anybody but the culprit.
func (q *Quota) LimitFor(user string) int {
	switch q.culprit {
	case "":
		return q.Limit
	case user:
		return min(q.Limit, q.culpritLimit)
	}
	return min(q.Limit, q.culpritLimit+q.Limit/headroomDivisor)
}

// Full reports that not everybody is admitted any more.
func (q *Quota) Full() bool { return q.Limit > 0 && q.used >= q.LimitFor(q.culprit) }

// Used returns the sum of all charges.
func (q *Quota) Used() int { return q.used }

// UsedBy returns the sum of a user's charges.
func (q *Quota) UsedBy(user string) int { return q.byUser[user] }

// Ceiling returns where the reserve ends.
func (q *Quota) Ceiling() int {
	ceiling := WithReserve(q.LimitFor(""))
	return min(ceiling, cmp.Or(q.Max, ceiling))
}

// WithReserve returns limit plus its whole reserve.
func WithReserve(limit int) int { return limit + limit/reserveDivisor }

// WithinLimit reports whether user may take n more without the reserve.
func (q *Quota) WithinLimit(user string, n int) bool {
	return q.Limit == 0 || q.used+n <= q.LimitFor(user)
}

// Admits reports whether user may take n more.
func (q *Quota) Admits(user string, n int) bool {
	if q.WithinLimit(user, n) {
		return true
	}
	return !q.isCulprit(user) && FitsReserve(q.Ceiling(), q.used+n, q.byUser[user])
}

// Readmit reports whether q has room for an amount n that an earlier leader had admitted. Such an amount may use the
// whole reserve, whoever its user is.
func Readmit(q *Quota, n int) bool {
	if q.used+n > WithReserve(q.Limit) {
		return false
	}
	// In a frozen quota, the readmitted amount must not use up the headroom of the other users.
	q.culpritLimit = max(q.culpritLimit, q.used+n)
	return true
}

// CheckMemory is Admits for a quota of bytes. It returns nil, or an ErrOverloaded that says how much the user has.
func (q *Quota) CheckMemory(user string, bytes int) *apierror.Error {
	if q.Admits(user, bytes) {
		return nil
	}
	if q.isCulprit(user) {
		return &apierror.Error{Kind: apierror.ErrOverloaded.Kind, Detail: fmt.Sprintf(
			"the server is low on memory, and %q was using the most; close connections, end waits and leases, "+
				"or try again later",
			user)}
	}
	return &apierror.Error{Kind: apierror.ErrOverloaded.Kind, Detail: fmt.Sprintf(
		"the server is near its memory limit, and the waiters, semaphores, balances and held or just released leases of %q take %d%% of what is in use; release some, or try again in a minute",
		user, 100*int64(q.byUser[user])/int64(max(1, q.used)))}
}

// FitsReserve reports whether a reserve that ends at ceiling admits a request. used is the total including the request,
// and own is what the request's user has so far.
func FitsReserve(ceiling, used, own int) bool { return own <= reserveFactor*(ceiling-used) }

// Charge is an amount that counts against a Quota until it is released. The zero value is none.
type Charge struct {
	quota  *Quota
	user   string
	amount int
}

// Charge counts n for user, whether or not the quota admits it.
func (q *Quota) Charge(user string, n int) Charge {
	q.add(user, n)
	return Charge{quota: q, user: user, amount: n}
}

func (q *Quota) add(user string, n int) {
	for ; q != nil && n != 0; q = q.parent {
		if q.byUser == nil {
			q.byUser = map[string]int{}
		}
		q.used += n
		if own := q.byUser[user] + n; own == 0 {
			delete(q.byUser, user)
		} else {
			q.byUser[user] = own
		}
	}
}

// User returns whom the amount is counted for.
func (c *Charge) User() string { return c.user }

// Amount returns how much is counted.
func (c *Charge) Amount() int { return c.amount }

// Resize changes the amount, whether or not the quota admits it. After Release it does nothing.
func (c *Charge) Resize(n int) {
	if c.quota != nil {
		c.quota.add(c.user, n-c.amount)
		c.amount = n
	}
}

// Move counts the amount against another quota. After Release it does nothing.
func Move(c *Charge, to *Quota) {
	if c.quota != nil && c.quota != to {
		c.quota.add(c.user, -c.amount)
		*c = to.Charge(c.user, c.amount)
	}
}

// Release gives the amount back. Releasing again does nothing.
func (c *Charge) Release() {
	c.Resize(0)
	*c = Charge{}
}

// QuotaStatus is a snapshot of a Quota, in its unit.
type QuotaStatus struct {
	Limit, Used  int
	Heaviest     string // Heaviest is the user who has the most.
	HeaviestUsed int
}

// Status returns a snapshot. It takes time in proportion to the number of users.
func (q *Quota) Status() QuotaStatus {
	status := QuotaStatus{Used: q.used}
	for user, n := range q.byUser {
		if n > status.HeaviestUsed || (n == status.HeaviestUsed && user < status.Heaviest) {
			status.Heaviest, status.HeaviestUsed = user, n
		}
	}
	status.Limit = q.LimitFor(status.Heaviest)
	return status
}
