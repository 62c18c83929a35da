package semaphore

import "cmp"

// The reserve of a Quota is its limit divided by reserveDivisor. Within it, a user may have reserveFactor times what is left of it:
// half of the limit at first, and nothing at its end.
const (
	reserveDivisor = 8
	reserveFactor  = 4
)

// In a frozen Quota the culprit may always fill Limit/floorDivisor, and others get Limit/headroomDivisor more than the culprit.
const (
	floorDivisor    = 32
	headroomDivisor = 16
)

// Quota counts what each user has of a shared resource. Up to Limit everybody is admitted. Beyond it there is a reserve of an
// eighth, in which the heaviest users are refused first. The zero value has no limit. It is not safe for concurrent use, and must not
// be copied once it has a Charge.
type Quota struct {
	Limit int // 0: none
	Max   int // ends the reserve early; at least Limit, or 0 for a whole reserve

	culprit string // see Freeze; "": not frozen
	frozen  int    // the limit for the culprit
	used    int
	byUser  map[string]int
}

// Freeze stops culprit from raising the total above what it is now, and leaves others a sixteenth of Limit more before their reserve
// begins. The culprit need not have any of this resource. "" ends the freeze; until then, freezing again changes only the culprit.
func (q *Quota) Freeze(culprit string) {
	if q.culprit == "" {
		q.frozen = max(q.used, q.Limit/floorDivisor)
	}
	q.culprit = culprit
}

func (q *Quota) blames(user string) bool { return q.culprit != "" && user == q.culprit }

// limit returns the total up to which user is always admitted; with "", anybody but the culprit.
func (q *Quota) limit(user string) int {
	switch q.culprit {
	case "":
		return q.Limit
	case user:
		return min(q.Limit, q.frozen)
	}
	return min(q.Limit, q.frozen+q.Limit/headroomDivisor)
}

// Full reports that not everybody is admitted any more.
func (q *Quota) Full() bool { return q.Limit > 0 && q.used >= q.limit(q.culprit) }

// Used returns the sum of all charges.
func (q *Quota) Used() int { return q.used }

// Ceiling returns where the reserve ends.
func (q *Quota) Ceiling() int {
	ceiling := withReserve(q.limit(""))
	return min(ceiling, cmp.Or(q.Max, ceiling))
}

func withReserve(limit int) int { return limit + limit/reserveDivisor }

// Admits reports whether user may take n more.
func (q *Quota) Admits(user string, n int) bool {
	return q.Limit == 0 || q.used+n <= q.limit(user) || !q.blames(user) && fitsReserve(q.Ceiling(), q.used+n, q.byUser[user])
}

// fitsReserve reports whether a user who has own may raise the total to used, in a reserve that ends at ceiling.
func fitsReserve(ceiling, used, own int) bool { return own <= reserveFactor*(ceiling-used) }

// Charge is an amount that counts against a Quota until it is released. The zero value is none.
type Charge struct {
	quota  *Quota
	user   string
	amount int
}

// Charge counts n for user, whether or not the quota admits it.
func (q *Quota) Charge(user string, n int) Charge {
	if q.byUser == nil {
		q.byUser = map[string]int{}
	}
	q.used += n
	q.byUser[user] += n
	return Charge{q, user, n}
}

// Release gives the amount back. Releasing again does nothing.
func (c *Charge) Release() {
	c.resize(0)
	*c = Charge{}
}

func (c *Charge) resize(n int) {
	q := c.quota
	if q == nil || n == c.amount {
		return
	}
	q.used += n - c.amount
	if own := q.byUser[c.user] + n - c.amount; own == 0 {
		delete(q.byUser, c.user)
	} else {
		q.byUser[c.user] = own
	}
	c.amount = n
}

// QuotaStatus is a snapshot of a Quota, in its unit.
type QuotaStatus struct {
	Limit, Used  int
	Heaviest     string // the user who has the most
	HeaviestUsed int
}

// Status takes time in proportion to the number of users.
func (q *Quota) Status() QuotaStatus {
	status := QuotaStatus{Used: q.used}
	for user, n := range q.byUser {
		if n > status.HeaviestUsed || n == status.HeaviestUsed && user < status.Heaviest {
			status.Heaviest, status.HeaviestUsed = user, n
		}
	}
	status.Limit = q.limit(status.Heaviest)
	return status
}
