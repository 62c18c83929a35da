package semaphore

import (
	"fmt"
	"time"

	"github.com/tidwall/btree"

	"github.com/permitd/permitd/engine/internal/overload"
	"github.com/permitd/permitd/engine/internal/ratenames"
)

// The leader has all waiters, leases and semaphores in memory, so callers could exhaust that memory. This file
// refuses new ones at a limit, by their estimated bytes (memory_guard_footprint.go). An Allowance counts the footprints
// by user. Beyond its limit it has a small reserve for users who have little, so that one greedy user does not lock out
// the others.
//
// A balance is what is left of the budgets of a semaphore or a tenant. The balances of tenants, and of a
// template's idle semaphores (memory_guard_idle.go), outlive all requests. So they have their own Allowance within the
// limit.

// memoryGuard owns the allowances of memory and of semaphores, and the lists of idle semaphores. It decides what gets
// in, and which idle semaphore leaves to make room.
//
// Invariant: it makes room only by dropping semaphores that nobody holds or waits for, and so ends no request.
type memoryGuard struct {
	*clock
	changes *changes
	pauses  *pauses
	budgets *budgets
	catalog *catalog

	// bytes counts the estimated bytes of the state, by user.
	bytes Allowance
	// bytesMax is set by LimitMemory.
	bytesMax int
	// tombstones is the part of memory that tombstones take.
	tombstones Allowance
	// balances is the part of memory that the ledger takes.
	balances Allowance
	// created counts the semaphores that requests have created, except for those that idle counts.
	created Allowance
	// idle counts the semaphores of templates that can be dropped from memory at any time. See countCreated.
	idle Allowance
	// rateRoom has the part of created and memory that names with a rate take. See allowancesOf.
	rateRoom *ratenames.Room
	// evictable has semaphores that were made from a template, and were idle when they were put here. They are ordered
	// by evictAt.
	evictable *btree.BTreeG[*semaphore]
	// idleLists has the names that may be forgotten early, by their creator. No list is empty.
	idleLists map[idleKey]*idleList
	// refusal is the error with which new requests are refused, or nil. See RefuseNew.
	refusal *Error
	// refusalSize is how much memory was used when refusal was set.
	refusalSize int
}

// init must be called in place, because the allowances point to each other.
func (mg *memoryGuard) init(maxCreated int) {
	mg.created.Limit = maxCreated
	mg.evictable = newTree(evictedBefore)
	mg.idleLists = map[idleKey]*idleList{}
	mg.rateRoom = ratenames.New(&mg.created, &mg.bytes)
	mg.tombstones = overload.PartOf(&mg.bytes)
	mg.balances = overload.PartOf(&mg.bytes)
}

// setLimit is State.LimitMemory.
func (mg *memoryGuard) setLimit(bytes int) {
	mg.bytesMax = bytes
	mg.balances.Limit = bytes - bytes/4
	mg.bytes.Limit = mg.raisedLimit()
}

// hasRoomToSpare reports whether at most a quarter of the memory is used. Only then may it hold what is optional, so
// that no request is refused because of that.
func (mg *memoryGuard) hasRoomToSpare() bool {
	return mg.bytes.Limit == 0 || mg.bytes.Used() <= mg.bytes.Limit/4
}

// raisedLimit returns the limit from LimitMemory, plus the bytes by which the balances exceed their allowance. A leader
// of an earlier release, or with more memory, may have admitted those balances, and they must not keep requests out. A
// new leader raises its limit in this way, and admit lowers the limit again as the balances go.
func (mg *memoryGuard) raisedLimit() int {
	if mg.bytesMax == 0 {
		return 0
	}
	return mg.bytesMax + max(0, mg.balances.Used()-mg.balances.Ceiling())
}

// refuseNew is State.RefuseNew.
func (mg *memoryGuard) refuseNew(err *Error) {
	if mg.refusal == nil {
		mg.refusalSize = mg.bytes.Used() - mg.tombstones.Used()
	}
	mg.refusal = err
}

// isResentWaiter reports whether a server sends the request again, after a leader had admitted and queued it. The
// server marks such a request by setting Told to Never.
func (a *Acquire) isResentWaiter() bool { return a.Told == Never }

// admit returns an error unless there is room for a new request of size bytes.
func (mg *memoryGuard) admit(a *Acquire, size int) *Error {
	user := a.Holder.Principal
	q := &mg.bytes
	if mg.refusal != nil && a.Arrival == 0 { // RefuseNew is in force, and the request has not waited before.
		used := max(q.Used()-mg.tombstones.Used(), mg.refusalSize)
		usedByUser := q.UsedBy(user) - mg.tombstones.UsedBy(user)
		if !overload.FitsReserve(overload.WithReserve(mg.refusalSize), used+size, usedByUser) {
			return mg.refusal
		}
	}
	q.Limit = min(q.Limit, mg.raisedLimit())
	if a.isResentWaiter() && overload.Readmit(q, size) {
		return nil
	}
	if q.WithinLimit(user, size) {
		return nil
	}
	mg.free(a, size, nil /* needed */, 0 /* rateUnusedFor */)
	return q.CheckMemory(user, size)
}

// free drops idle semaphores until size more bytes fit, but not so many that the leader stalls. It spares those
// in needed. rateUnusedFor is for forgetLongestIdle.
func (mg *memoryGuard) free(a *Acquire, size int, needed []*semaphore, rateUnusedFor time.Duration) {
	user := a.Holder.Principal
	for range itemsPerSlice {
		if mg.bytes.WithinLimit(user, size) || !mg.evict(needed) {
			break
		}
	}
	for range itemsPerSlice { // The user's own idle names go only if the request would be refused otherwise.
		if mg.bytes.Admits(user, size) || !mg.forgetLongestIdle(a, rateUnusedFor) {
			break
		}
	}
}

// admitBalances returns an error if a request would add a balance for which there is no room. Nobody can release a
// balance, and a monthly quota keeps it for weeks. So callers who invent tenants or names must not use up the memory of
// all others. They get neither more than the allowance of balances, nor the last part of the memory.
//
// Dropping the oldest balance instead would let its owner spend the same budget twice.
func (mg *memoryGuard) admitBalances(a *Acquire, semaphores []*semaphore) *Error {
	user := a.Holder.Principal
	keptFree := mg.bytes.LimitFor(user) / knownNamesDivisor
	if a.isResentWaiter() || (mg.balances.WithinLimit(user, 1) && mg.bytes.WithinLimit(user, keptFree)) {
		return nil
	}
	for _, sem := range semaphores {
		tenant := tenantName(&sem.def, &a.Holder, a.Attributes)
		isNewTenant := mg.isNewTenant(sem, tenant)
		needsLedger := isNewTenant || mg.isNewName(sem)
		if !needsLedger && !mg.isNewRate(a, sem) {
			continue
		}
		if !needsLedger || mg.balances.Admits(user, 1) || mg.fitsBalanceReserve(sem) {
			mg.free(a, keptFree, semaphores, idleKept)
			if mg.bytes.Admits(user, keptFree) {
				continue
			}
		}
		owner := "this new name of " + sem.label()
		if isNewTenant {
			owner = fmt.Sprintf("the new tenant %.64q of %s", tenant, sem.name)
		} else if !needsLedger {
			owner = "the new name " + sem.name
		}
		return &Error{Kind: ErrOverloaded.Kind, Semaphore: sem.name, Detail: fmt.Sprintf(
			"the balances of tenants and names fill their part of the server's memory, so there is no room for %s; "+
				"known ones are still served, and a balance is removed once its budgets have refilled; "+
				"see `permitd balances NAME`, which also takes a pattern, and /docs/alerts#too-many-balances", owner)}
	}
	return nil
}

// fitsBalanceReserve reports whether sem may get a further balance, although its user has too many. A flood under one
// definition must not lock out the others, so those with few balances share half of the reserve. The other half is
// left to the users who have little.
func (mg *memoryGuard) fitsBalanceReserve(sem *semaphore) bool {
	prefix := sem.name + tenantSeparator
	if sem.template != "" {
		prefix = prefixOf(sem.template)
	}
	q := &mg.balances
	own, all := mg.budgets.ledger.Count(prefix), mg.budgets.ledger.Count("")
	return all > 0 && overload.FitsReserve((q.Limit+q.Ceiling())/2, q.Used(), own*(q.Used()/all))
}

// isNewRate reports whether a names a rate for a name that is unknown, and that may not overflow
// (memory_guard_rate_names.go).
func (mg *memoryGuard) isNewRate(a *Acquire, sem *semaphore) bool {
	if a.Rate == nil || sem.wasAdded() {
		return false
	}
	_, exists := mg.catalog.semaphores.Get(sem.name)
	return !exists && mg.budgets.ledger.Find(sem.name) == nil && !mg.mayOverflow(sem)
}

// isNewTenant reports whether a request would add a balance for an unknown tenant. A tenant is known if it has a
// balance, permits or waiters, or if the definition names it.
func (mg *memoryGuard) isNewTenant(sem *semaphore, tenant string) bool {
	l := sem.def.LimitsOrNone()
	_, named := l.TenantBudgets[tenant]
	return len(sem.def.BudgetsOf(tenant)) > 0 && !named && l.TenantOverrides[tenant] == 0 &&
		sem.tenants.of(tenant) == noTenant && mg.budgets.ledger.Find(tenantKey(sem.name, tenant)) == nil
}

// isNewName reports whether a request would add a balance for an unknown semaphore: sem has budgets from a template, is
// not in memory, and has left no balance from an earlier use.
func (mg *memoryGuard) isNewName(sem *semaphore) bool {
	_, exists := mg.catalog.semaphores.Get(sem.name)
	return !exists && sem.template != "" && sem.def.HasBudgets() &&
		mg.budgets.ledger.Find(sem.name) == nil && mg.budgets.firstTenantBalance(sem.name) == nil
}

// makeRoomForSemaphores returns an error unless the user of a may create n more semaphores by using them. To make room
// it evicts idle semaphores of templates, except those in needed. As a last resort it forgets one of the user's own
// names for each new one. That leaves the total as it is, so it also works while other users are in the reserve.
func (mg *memoryGuard) makeRoomForSemaphores(a *Acquire, n int, needed []*semaphore) *Error {
	q := &mg.created
	forgotten := 0
	for forgotten < n && q.Used()+mg.idle.Used()+n > q.Limit {
		if mg.evict(needed) {
			continue
		}
		if overload.FitsReserve(q.Ceiling(), q.Used()+mg.idle.Used()+n, q.UsedBy(a.Holder.Principal)) {
			break
		}
		if mg.forgetLongestIdle(a, idleKept) {
			forgotten++
			continue
		}
		return &Error{
			Kind: ErrTooMany.Kind,
			Detail: fmt.Sprintf("at most %d semaphores may be created on use; unused ones disappear after %v",
				q.Limit, UnusedKept),
		}
	}
	return nil
}

// knownNamesDivisor divides the memory limit to give the part that new balances leave to the requests for known names.
const knownNamesDivisor = 32
