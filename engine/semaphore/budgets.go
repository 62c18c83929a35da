package semaphore

import (
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// Package budget counts the tokens. This file decides which budgets apply to whom.
//
// A balance is what is left of the budgets of one owner. A semaphore holds its own balance. The ledger (budgets.ledger)
// is a map of the balances whose owners may leave the memory. It has the balance of a tenant under tenantKey,
// and that of a template's idle semaphore (memory_guard_idle.go) under the semaphore's name.

// budgets owns the ledger, and the callbacks for spending and warnings. It finds, charges and refills balances.
//
// A cost is charged only at the grant, and corrected afterwards. budgets knows no queue, so whoever raises a balance
// must wake the waiters.
type budgets struct {
	*clock
	changes *changes

	// onSpending is the callback that OnSpending has set, or nil.
	onSpending func(Spending)
	// onWarning is the callback that OnWarning has set, or nil.
	onWarning func(string)
	// ledger has the balances of tenants, and of idle semaphores that were dropped from memory.
	ledger *budget.Ledger
}

// tenantSeparator stands between the semaphore and the tenant in a key. No name contains it.
const tenantSeparator = "\t"

// tenantKey returns the key of a tenant's balance. With the tenant "" it is also the prefix of the keys of all tenants.
func tenantKey(semaphore, tenant string) string {
	return semaphore + tenantSeparator + storedTenantName(tenant)
}

// storedTenantName returns the name of a tenant as it stands in a key. A tenant is named by an attribute, which may be
// any text, so an invalid name is hashed. No definition can list such a tenant, so it has the default budgets, those of
// "*", with or without the hash.
func storedTenantName(tenant string) string {
	if ValidText("share", tenant, 0, NameMax) != nil {
		return fmt.Sprintf("%s%x", tenantSeparator, sha256.Sum256([]byte(tenant)))
	}
	return tenant
}

// rulesAt returns the rules of a balance of sem or of one of its tenants, which has these budgets.
func (bs *budgets) rulesAt(sem *semaphore, budgets map[string]Budget) budget.Rules {
	return bs.rules(budgets, sem.dataLossUnix, sem.unpaidFence)
}

// rules returns the budgets together with the loss of data that has emptied them, if any. lossDate is the Unix time of
// that loss, as the semaphore or template has it. It is 0 if there was none, and after an operator's refill.
func (bs *budgets) rules(budgets map[string]Budget, lossDate, unpaidFence int64) budget.Rules {
	if lossDate == 0 {
		return budget.Rules{Budgets: budgets, Unpaid: unpaidFence}
	}
	return budget.Rules{Budgets: budgets, Unpaid: unpaidFence, Loss: budget.Loss{At: bs.ledger.Emptied, Date: lossDate}}
}

// define applies the definition of a semaphore to its own balance.
func (bs *budgets) define(sem *semaphore) {
	rules := bs.rulesAt(sem, sem.def.LimitsOrNone().Budgets)
	rules.KeepsDebt = sem.origin == originCallers // Otherwise a caller could shed a debt by naming a smaller burst.
	bs.ledger.Define(&sem.budgets, rules, sem.def.BackoffMax())
}

// noBalance is the balance of each tenant without budgets. It is never changed.
var noBalance budget.Balance

// tenantBalance returns the balance of a tenant's own budgets.
func (bs *budgets) tenantBalance(sem *semaphore, tenant string) *budget.Balance {
	budgets := sem.def.BudgetsOf(tenant)
	if len(budgets) == 0 {
		return &noBalance
	}
	return bs.ledger.Open(tenantKey(sem.name, tenant), bs.rulesAt(sem, budgets))
}

// chargeGrant charges the cost of r to the budgets of sem and of r's tenant, and adds it to p.Cost.
func (bs *budgets) chargeGrant(sem *semaphore, r *request, p *Permits) {
	bs.charge(&sem.budgets, r, p)
	if sem.added.constraintsOf(r)&addedRates != 0 {
		bs.charge(&sem.added.balance, r, p)
		sem.added.ratesUsedAt = bs.now
	}
	if sem.tenants != nil {
		bs.charge(bs.tenantBalance(sem, p.Tenant), r, p)
	}
}

// charge takes the cost of r, which is being granted, from one of its balances, and adds it to p.Cost.
//
// The cost is taken no earlier. Waiters that had taken their tokens would spend them later, together with those that
// had refilled meanwhile, and that would exceed the burst.
func (bs *budgets) charge(b *budget.Balance, r *request, p *Permits) {
	user := r.lease.Holder.Principal
	if !r.storesOnlyBalances() {
		p.Cost = b.Charge(user, r.waiter.cost, bs.alarmLateness, p.Cost)
		return
	}
	var batch int64
	p.Cost, batch = b.ChargePrepaid(user, r.waiter.cost, bs.alarmLateness, p.Cost, bs.changes.batch+1)
	r.waiter.paidInBatch = max(r.waiter.paidInBatch, batch)
}

// storesOnlyBalances reports whether the grant of r changes no record but balances. That is possible only for a
// consume, which pays a cost and keeps no lease. Such a cost can be prepaid, that is, stored as spent in advance
// (budget/prepay.go).
func (r *request) storesOnlyBalances() bool {
	recordsSlots := func(sem *semaphore) bool { return sem.def.MinHold > 0 || sem.pool.Named() }
	return r.isConsume && r.key.name == "" && r.group == nil && !slices.ContainsFunc(r.semaphores, recordsSlots)
}

// prepaidBatch returns the earlier batch that has prepaid the consume r, for Event.Prepaid. It returns 0 if the answer
// must wait for the next write, which is also so if one of r's semaphores has no budget to charge.
func (bs *budgets) prepaidBatch(r *request) int64 {
	uncharged := func(p Permits) bool { return len(p.Cost) == 0 }
	batch := r.waiter.paidInBatch
	if batch == 0 || slices.ContainsFunc(r.lease.Permits, uncharged) {
		return 0
	}
	// A tenant's prepayment outlasts an edit of the definition. r may fit only because that edit dropped another budget
	// or a pause, so the edit must be committed too.
	for _, sem := range r.semaphores {
		batch = max(batch, sem.editedInBatch)
	}
	if batch > bs.changes.batch {
		return 0
	}
	return batch
}

// firstTenantBalance returns one of the balances that the ledger keeps for the tenants of a semaphore; nil if there is
// none.
func (bs *budgets) firstTenantBalance(name string) *budget.Balance {
	for _, b := range bs.ledger.Range(tenantKey(name, ""), "") {
		return b
	}
	return nil
}

// nextInLedger returns the first semaphore name that begins with prefix, sorts behind after, and has a balance in
// the ledger, its own or a tenant's. It returns "" if there is none.
func (bs *budgets) nextInLedger(prefix, after string) string {
	// The newline sorts behind the keys of the name's tenants, and before each longer name.
	for key := range bs.ledger.Range(prefix, after+"\n") {
		name, _, _ := strings.Cut(key, tenantSeparator)
		return name
	}
	return ""
}

func (bs *budgets) dropTenantBalances(sem *semaphore) {
	for key := range bs.ledger.Range(tenantKey(sem.name, ""), "") {
		bs.ledger.Drop(key)
	}
}

func (bs *budgets) statusOf(balance *budget.Balance) (list []BudgetStatus) {
	for b := range balance.Buckets {
		list = append(list, b.Status(bs.now))
	}
	return list
}

// tenantNameMax bounds the name of a tenant, in bytes. No attribute of a request is longer.
const tenantNameMax = 1024

func tenantTooLong(tenant string) error {
	return invalid("share", "has %d bytes, but no request can name a tenant of over %d", len(tenant), tenantNameMax)
}

// listedHash matches how lists show a tenant that is Hashed. The command line and the console add "sha256:".
var listedHash = regexp.MustCompile(`^(?:sha256:)?([0-9a-f]{64})$`)

// hashedTenantKey returns the ledger's key for a tenant. If tenant looks like a hash, the key is that of the tenant
// whose name has this hash.
func hashedTenantKey(semaphore, tenant string) string {
	if match := listedHash.FindStringSubmatch(tenant); match != nil {
		return semaphore + tenantSeparator + tenantSeparator + match[1]
	}
	return tenantKey(semaphore, tenant)
}

// listedTenantKey returns the ledger's key for a tenant that an operator has named, perhaps by a hash from a list.
//
// A tenant's real name can look like a hash too, such as the digest of its API key, and a top-up must reach that tenant
// even before it has a balance. So the argument tenant counts as a hash only if the ledger has a balance under that
// hash, and d has no budgets for a tenant of that very name.
func (bs *budgets) listedTenantKey(semaphore string, d *Definition, tenant string) string {
	hashed := hashedTenantKey(semaphore, tenant)
	if _, named := d.LimitsOrNone().TenantBudgets[tenant]; !named && bs.ledger.Find(hashed) != nil {
		return hashed
	}
	return tenantKey(semaphore, tenant)
}

// listedTenantBalance returns the balance of a tenant that an operator has named. See listedTenantKey.
func (bs *budgets) listedTenantBalance(sem *semaphore, tenant string) *budget.Balance {
	key := bs.listedTenantKey(sem.name, &sem.def, tenant)
	return bs.ledger.Open(key, bs.rulesAt(sem, sem.def.BudgetsOf(tenant)))
}

// addIdleTenants appends the tenants that have a balance but neither hold nor wait, by name, until list has
// TenantsListed entries. A tenant that only consumes holds no lease, and would otherwise be missing most of the time.
func (bs *budgets) addIdleTenants(sem *semaphore, list []TenantStatus) []TenantStatus {
	if len(sem.def.LimitsOrNone().TenantBudgets) == 0 {
		return list
	}
	prefix := tenantKey(sem.name, "")
	add := func(name string) {
		if tn := sem.tenants.of(name); tn.permits+tn.waiting() == 0 && len(list) < TenantsListed {
			list = append(list, TenantStatus{Name: name, Max: sem.def.CapOf(name)})
		}
	}
	if bs.ledger.Find(prefix) != nil { // This is the tenant without a name.
		add("")
	}
	for key := range bs.ledger.Range(prefix, prefix+" ") { // This skips hashed names, which sort before a space.
		add(key[len(prefix):])
		if len(list) >= TenantsListed {
			break
		}
	}
	return list
}

// recentLoss returns the Unix time at which EmptyBudgets ran, if that was within budget.LossKept. Otherwise it returns
// 0.
func (bs *budgets) recentLoss() int64 {
	if bs.ledger.Emptied == 0 || bs.now >= bs.ledger.Emptied+budget.LossKept {
		return 0
	}
	nowUnix, _ := bs.ledger.Date(bs.now)
	secondsAgo := int64((bs.now - bs.ledger.Emptied) / time.Second)
	return nowUnix - secondsAgo
}

// forgetLoss makes the budgets of new names begin full again. Call topUpKeys.storeAgain afterwards.
func (bs *budgets) forgetLoss() { bs.ledger.Emptied = 0 }

// tenantsBeginEmpty reports whether d gives tenants a quota that begins empty, because data was lost in the
// quota's present window. lossUnix is the Unix time of the loss, or 0 if there was none.
func (bs *budgets) tenantsBeginEmpty(d *Definition, lossUnix int64) bool {
	if lossUnix == 0 {
		return false
	}
	for _, budgets := range d.LimitsOrNone().TenantBudgets {
		if bs.ledger.BeginsEmpty(budgets, lossUnix) {
			return true
		}
	}
	return false
}

// refillInLedger fills the balances that f selects of a semaphore that is not in memory, and so has no leases.
func (bs *budgets) refillInLedger(name string, d *Definition, f *refilling) {
	const noFence = 0
	if f.Tenant != "" {
		if b := bs.ledger.Find(bs.listedTenantKey(name, d, f.Tenant)); b != nil {
			bs.refillTenant(b, noFence, f)
		}
		return
	}
	if b := bs.ledger.Find(name); b != nil {
		b.Fill(f.Budget, noFence, f.kept.Common)
	}
	if !f.Common {
		bs.refillAllTenants(name, noFence, f)
	}
}

// refillTenant fills b, which is a balance of the tenant that f names.
func (bs *budgets) refillTenant(b *budget.Balance, lastFence int64, f *refilling) {
	for _, status := range bs.statusOf(b) {
		f.tenantHasSpent = f.tenantHasSpent || f.covers(status.Name) && status.Balance < status.Capacity()
	}
	b.Fill(f.Budget, lastFence, f.kept.Tenants)
}

func (bs *budgets) refillAllTenants(name string, lastFence int64, f *refilling) {
	for _, b := range bs.ledger.Range(tenantKey(name, ""), "") {
		b.Fill(f.Budget, lastFence, f.kept.Tenants)
	}
}

func (bs *budgets) balanceToTopUp(sem *semaphore, t TopUp) *budget.Balance {
	if t.Tenant == "" && sem.hasAddedRates() && sem.added.budgets[t.Budget] != (Budget{}) {
		return &sem.added.balance
	}
	if t.Tenant == "" {
		return &sem.budgets
	}
	return bs.listedTenantBalance(sem, t.Tenant)
}
