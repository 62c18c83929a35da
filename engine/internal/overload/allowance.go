// Package overload decides whom a server refuses first when it runs short of memory, connections or semaphores. An
// Allowance counts what each user has of one such resource.
package overload

import (
	"cmp"
	"fmt"

	"github.com/permitd/permitd/engine/internal/apierror"
)

// With a hard limit, one greedy user would lock out everybody else. So beyond its limit an Allowance has a reserve of
// Limit/reserveDivisor. There, a user is admitted only if that user's own amount is at most reserveFactor times the
// room that is left.
//
// Say the limit is 8,000, so the reserve ends at 9,000. A first greedy user is stopped at 8,000. A second gets 800,
// which is 4 times the remaining 200. A third gets 160, and there is still room for users who need little.
const (
	reserveDivisor = 8
	reserveFactor  = 4
)

// A server can run short of memory before an Allowance reaches its limit. It then freezes its allowances against the
// user who takes the most memory overall, the culprit. The culprit may raise an allowance's total only to what it was
// at the freeze, or to Limit/floorDivisor if that is more. For other users, the reserve begins Limit/headroomDivisor
// above that. Frozen at 4,000 of 8,000, the culprit is stopped at a total of 4,000, and the reserve begins at 4,500.
// All allowances have the same culprit, or a leak of connections would be charged to whoever has the most leases.
const (
	floorDivisor    = 32
	headroomDivisor = 16
)

// Allowance counts what each user has of a shared resource. Up to Limit everybody is admitted. Beyond it there is a
// reserve of an eighth, in which the heaviest users are refused first. The zero value has no limit. It is not safe for
// concurrent use, and must not be copied once it has a Charge.
type Allowance struct {
	Limit int // Limit is 0 if there is no limit.
	Max   int // Max ends the reserve early. It is at least Limit, or 0 for a whole reserve.

	culprit      string // culprit is the user given to Freeze, or "" if the allowance is not frozen.
	culpritLimit int    // culpritLimit is the total up to which the culprit is admitted.
	used         int
	byUser       map[string]int
	parent       *Allowance // parent is set by PartOf.
}

// PartOf returns an allowance whose charges also count against parent.
func PartOf(parent *Allowance) Allowance { return Allowance{parent: parent} }

// Freeze stops culprit from raising the total above what it is now, and leaves others a sixteenth of Limit more before
// their reserve begins. The culprit need not have any of this resource. "" ends the freeze; until then, freezing again
// changes only the culprit.
func (a *Allowance) Freeze(culprit string) {
	if a.culprit == "" {
		a.culpritLimit = max(a.used, a.Limit/floorDivisor)
	}
	a.culprit = culprit
}

func (a *Allowance) isCulprit(user string) bool { return a.culprit != "" && user == a.culprit }

// LimitFor returns the total up to which user is always admitted. The user "" stands for anybody but the culprit.
func (a *Allowance) LimitFor(user string) int {
	switch a.culprit {
	case "":
		return a.Limit
	case user:
		return min(a.Limit, a.culpritLimit)
	}
	return min(a.Limit, a.culpritLimit+a.Limit/headroomDivisor)
}

// Full reports that not everybody is admitted any more.
func (a *Allowance) Full() bool { return a.Limit > 0 && a.used >= a.LimitFor(a.culprit) }

// Used returns the sum of all charges.
func (a *Allowance) Used() int { return a.used }

// UsedBy returns the sum of a user's charges.
func (a *Allowance) UsedBy(user string) int { return a.byUser[user] }

// Ceiling returns where the reserve ends.
func (a *Allowance) Ceiling() int {
	ceiling := WithReserve(a.LimitFor(""))
	return min(ceiling, cmp.Or(a.Max, ceiling))
}

// WithReserve returns limit plus its whole reserve.
func WithReserve(limit int) int { return limit + limit/reserveDivisor }

// WithinLimit reports whether user may take n more without the reserve.
func (a *Allowance) WithinLimit(user string, n int) bool {
	return a.Limit == 0 || a.used+n <= a.LimitFor(user)
}

// Admits reports whether user may take n more.
func (a *Allowance) Admits(user string, n int) bool {
	if a.WithinLimit(user, n) {
		return true
	}
	return !a.isCulprit(user) && FitsReserve(a.Ceiling(), a.used+n, a.byUser[user])
}

// Readmit reports whether q has room for an amount n that an earlier leader had admitted. Such an amount may use the
// whole reserve, whoever its user is.
func Readmit(a *Allowance, n int) bool {
	if a.used+n > WithReserve(a.Limit) {
		return false
	}
	// In a frozen allowance, the readmitted amount must not use up the headroom of the other users.
	a.culpritLimit = max(a.culpritLimit, a.used+n)
	return true
}

// CheckMemory is Admits for an allowance of bytes. It returns nil, or an ErrOverloaded that says how much the user has.
func (a *Allowance) CheckMemory(user string, bytes int) *apierror.Error {
	if a.Admits(user, bytes) {
		return nil
	}
	if a.isCulprit(user) {
		return &apierror.Error{Kind: apierror.ErrOverloaded.Kind, Detail: fmt.Sprintf(
			"the server is low on memory, and %q was using the most; close connections, end waits and leases, "+
				"or try again later",
			user)}
	}
	return &apierror.Error{Kind: apierror.ErrOverloaded.Kind, Detail: fmt.Sprintf(
		"the server is near its memory limit, and the waiters, semaphores, balances and held or just released leases of %q take %d%% of what is in use; release some, or try again in a minute",
		user, 100*int64(a.byUser[user])/int64(max(1, a.used)))}
}

// FitsReserve reports whether a reserve that ends at ceiling admits a request. used is the total including the request,
// and own is what the request's user has so far.
func FitsReserve(ceiling, used, own int) bool { return own <= reserveFactor*(ceiling-used) }

// Charge is an amount that counts against an Allowance until it is released. The zero value is none.
type Charge struct {
	allowance *Allowance
	user      string
	amount    int
}

// Charge counts n for user, whether or not the allowance admits it.
func (a *Allowance) Charge(user string, n int) Charge {
	a.add(user, n)
	return Charge{allowance: a, user: user, amount: n}
}

func (a *Allowance) add(user string, n int) {
	for ; a != nil && n != 0; a = a.parent {
		if a.byUser == nil {
			a.byUser = map[string]int{}
		}
		a.used += n
		if own := a.byUser[user] + n; own == 0 {
			delete(a.byUser, user)
		} else {
			a.byUser[user] = own
		}
	}
}

// User returns whom the amount is counted for.
func (c *Charge) User() string { return c.user }

// Amount returns how much is counted.
func (c *Charge) Amount() int { return c.amount }

// Resize changes the amount, whether or not the allowance admits it. After Release it does nothing.
func (c *Charge) Resize(n int) {
	if c.allowance != nil {
		c.allowance.add(c.user, n-c.amount)
		c.amount = n
	}
}

// Move counts the amount against another allowance. After Release it does nothing.
func Move(c *Charge, to *Allowance) {
	if c.allowance != nil && c.allowance != to {
		c.allowance.add(c.user, -c.amount)
		*c = to.Charge(c.user, c.amount)
	}
}

// Release gives the amount back. Releasing again does nothing.
func (c *Charge) Release() {
	c.Resize(0)
	*c = Charge{}
}

// AllowanceStatus is a snapshot of an Allowance, in its unit.
type AllowanceStatus struct {
	Limit, Used  int
	Heaviest     string // Heaviest is the user who has the most.
	HeaviestUsed int
}

// Status returns a snapshot. It takes time in proportion to the number of users.
func (a *Allowance) Status() AllowanceStatus {
	status := AllowanceStatus{Used: a.used}
	for user, n := range a.byUser {
		if n > status.HeaviestUsed || (n == status.HeaviestUsed && user < status.Heaviest) {
			status.Heaviest, status.HeaviestUsed = user, n
		}
	}
	status.Limit = a.LimitFor(status.Heaviest)
	return status
}
