package semaphore

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// The large simulation knows balances only within bounds, and hardly at all after a loss of data. This model has only
// monthly quotas, and knows them exactly. It follows the manual:
//
//   - What a holder uses is owed, up to ten times the quota. A guest's report leaves a debt of at most one quota.
//   - A refund goes only to a quota that paid the estimate, and that was not refilled since.
//   - A loss of data ends the top-ups, and withholds what is left. The next refill gives back only that.
//   - A further refill within an hour keeps what the first one kept.

// quotaAccount is the quota of one owner.
type quotaAccount struct {
	amount, topUps, spent int64
	withheld              int64 // withheld is what a loss of data has taken.
	awaitsRefill          bool
	kept                  int64 // kept is what the refill after a loss has kept as spent, until keptUntil.
	keptUntil             time.Duration
	paidFor               map[string]bool // paidFor has the IDs of the leases that can get a refund.
}

func (a *quotaAccount) balance() int64 { return a.amount + a.topUps - a.spent - a.withheld }

func (a *quotaAccount) lose() {
	a.topUps = 0
	a.withheld += max(0, a.balance())
	a.awaitsRefill = true
}

func (a *quotaAccount) refill(now time.Duration) {
	if a.awaitsRefill {
		a.awaitsRefill = false
		a.withheld = 0
		a.kept, a.keptUntil = a.spent, now+time.Hour
		return
	}
	if now >= a.keptUntil {
		a.kept = 0
	}
	if a.spent > a.kept {
		a.spent = a.kept
		clear(a.paidFor)
	}
}

// quotaLease is a lease whose holder has not reported yet.
type quotaLease struct {
	id, tenant string
	guest      bool
	cost       int64
	brokenAt   time.Duration // brokenAt is 0 while the lease is held.
}

type quotaModel struct {
	*scriptRunner
	t        *testing.T
	random   *rand.Rand
	log      []string
	accounts map[string]*quotaAccount // accounts is keyed by tenant. The common quota has the key "".
	leases   []*quotaLease
	emptied  bool // emptied says that new quotas begin empty.
}

var quotaOwners = []string{"", "acme", "beta"}

func TestQuotasOweWhatIsReportedAndRefundOnlyWhatTheyPaid(t *testing.T) {
	t.Parallel()
	for seed := range uint64(300) {
		m := &quotaModel{
			scriptRunner: newScriptRunner(), t: t, random: rand.New(rand.NewPCG(seed, 0)),
			accounts: map[string]*quotaAccount{},
		}
		m.edit()
		steps := []func(){
			m.acquire, m.acquire, m.acquire, m.acquire, m.release, m.release, m.release, m.breakLease,
			m.edit, m.refill, m.topUp, m.loseData, m.wait, func() { m.run("new leader") },
		}
		for range 60 {
			steps[m.random.IntN(len(steps))]()
			m.checkBalances(seed)
		}
	}
}

func (m *quotaModel) run(format string, args ...any) string {
	line := fmt.Sprintf(format, args...)
	m.log = append(m.log, line)
	return m.do(m.t, line)
}

func (m *quotaModel) oneOf(numbers ...int64) int64 { return numbers[m.random.IntN(len(numbers))] }

// edit adds, changes or removes the common quota and that of the tenants. Both have the same name, and at least one
// exists.
func (m *quotaModel) edit() {
	common, own := m.oneOf(0, 100, 100, 150), m.oneOf(0, 60, 60, 90)
	if common+own == 0 {
		common = 100
	}
	if before := m.accounts["acme"]; m.emptied && before != nil && own > 0 {
		own = before.amount // Whether another amount changes an emptied balance depends on whether that is stored.
	}
	m.run("put api limit=99 share_by=tenant %s %s", textIf(common > 0, fmt.Sprintf("quota=%d/month", common)),
		textIf(own > 0, fmt.Sprintf("share_quota=%d/month", own)))
	m.run("after 1ms") // The edit reaches the idle tenants.
	for owner, amount := range map[string]int64{"": common, "acme": own, "beta": own} {
		switch a := m.accounts[owner]; {
		case amount == 0:
			delete(m.accounts, owner)
		case a != nil:
			a.amount = amount
		default:
			m.accounts[owner] = &quotaAccount{amount: amount, paidFor: map[string]bool{}}
			if m.emptied {
				m.accounts[owner].lose()
			}
		}
	}
}

// payers returns the quotas that apply to a tenant.
func (m *quotaModel) payers(tenant string) []*quotaAccount {
	all := []*quotaAccount{m.accounts[""], m.accounts[tenant]}
	return slices.DeleteFunc(all, func(a *quotaAccount) bool { return a == nil })
}

func (m *quotaModel) acquire() {
	l := &quotaLease{
		id: fmt.Sprint("l", len(m.log)), tenant: quotaOwners[1+m.random.IntN(2)], guest: m.random.IntN(4) == 0,
		cost: m.oneOf(0, 10, 40),
	}
	payers := m.payers(l.tenant)
	out := m.run("%s: acquire api tenant=%s cost=%d ttl=never %s", l.id, l.tenant, l.cost, textIf(l.guest, "by=guest"))
	affordable := !slices.ContainsFunc(payers, func(a *quotaAccount) bool { return a.balance() < l.cost })
	if granted := strings.Contains(out, "granted"); granted != affordable {
		m.t.Fatalf("got %q, want a grant to be %v, after:\n%s", out, affordable, strings.Join(m.log, "\n"))
	}
	if affordable {
		m.leases = append(m.leases, l)
		for _, a := range payers {
			a.spent += l.cost
			a.paidFor[l.id] = true
		}
	}
}

func (m *quotaModel) breakLease() {
	i := slices.IndexFunc(m.leases, func(l *quotaLease) bool { return l.brokenAt == 0 })
	if i >= 0 {
		m.run("break %s", m.leases[i].id)
		m.leases[i].brokenAt = m.now
	}
}

// release reports the usage of a lease, and sends that report twice.
func (m *quotaModel) release() {
	if len(m.leases) == 0 {
		return
	}
	i := m.random.IntN(len(m.leases))
	l, used := m.leases[i], m.oneOf(0, 0, 5, 5, 30, 70, 5000)
	m.leases = slices.Delete(m.leases, i, i+1)
	m.run("release %s used=%d", l.id, used)
	m.run("release %s used=%d", l.id, used)
	if l.brokenAt > 0 && m.now >= l.brokenAt+time.Minute {
		return
	}
	for _, a := range m.payers(l.tenant) {
		debtMax := 10 * a.amount
		if l.guest {
			debtMax = a.amount
		}
		if used > l.cost {
			a.spent += min(used-l.cost, max(0, a.balance()+debtMax))
		} else if a.paidFor[l.id] {
			a.spent -= l.cost - used
		}
	}
}

func (m *quotaModel) refill() {
	m.run("refill api")
	m.emptied = false
	for _, a := range m.accounts {
		a.refill(m.now)
	}
}

func (m *quotaModel) topUp() {
	owner := quotaOwners[m.random.IntN(len(quotaOwners))]
	if a := m.accounts[owner]; a != nil {
		m.run("topup api budget=quota amount=50 tenant=%s", owner)
		a.topUps += 50
	}
}

func (m *quotaModel) loseData() {
	if m.random.IntN(2) == 0 {
		return
	}
	m.run("data lost")
	m.emptied = true
	for _, a := range m.accounts {
		a.lose()
	}
}

func (m *quotaModel) wait() { m.run("after %ds", m.oneOf(2, 2, 2, 4000)) }

func (m *quotaModel) checkBalances(seed uint64) {
	sem, _ := m.catalog.semaphores.Get("api")
	for owner, a := range m.accounts {
		balance := &sem.budgets
		if owner != "" {
			balance = m.budgets.tenantBalance(sem, owner)
		}
		if got := m.budgets.statusOf(balance)[0].Balance; got != a.balance() {
			m.t.Fatalf("seed %d: %q has %d, want %d (%+v) after:\n%s",
				seed, owner, got, a.balance(), a, strings.Join(m.log, "\n"))
		}
	}
}
