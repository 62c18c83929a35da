package semaphore

// The reserve of a Quota is its limit divided by reserveDivisor. Within it, a user may have reserveFactor times what is left of it:
// half of the limit at first, and nothing at its end.
const (
	reserveDivisor = 8
	reserveFactor  = 4
)

// Quota counts what each user has of a shared resource. Up to Limit everybody is admitted. Beyond it there is a reserve of an
// eighth, in which the heaviest users are refused first. The zero value has no limit. It is not safe for concurrent use, and must not
// be copied once it has a Charge.
type Quota struct {
	Limit int // 0: none

	used   int
	byUser map[string]int
}

// QuotaWithin returns the Limit of a Quota that stays within ceiling with its reserve; at least 1.
func QuotaWithin(ceiling int) int { return max(1, ceiling-(ceiling+1)/(reserveDivisor+1)) }

// Used returns the sum of all charges.
func (q *Quota) Used() int { return q.used }

// Ceiling returns Limit plus the reserve.
func (q *Quota) Ceiling() int { return q.Limit + q.Limit/reserveDivisor }

// Admits reports whether user may take n more.
func (q *Quota) Admits(user string, n int) bool {
	return q.Limit == 0 || q.used+n <= q.Limit || fitsReserve(q.Limit, q.used+n, q.byUser[user])
}

// fitsReserve reports whether a user who has own may raise the total to used, which is above limit.
func fitsReserve(limit, used, own int) bool {
	return own <= reserveFactor*(limit+limit/reserveDivisor-used)
}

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
	status := QuotaStatus{Limit: q.Limit, Used: q.used}
	for user, n := range q.byUser {
		if n > status.HeaviestUsed || n == status.HeaviestUsed && user < status.Heaviest {
			status.Heaviest, status.HeaviestUsed = user, n
		}
	}
	return status
}
