package semaphore

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
)

// This file sets the calendar of quotas, and lists balances for operators: what each tenant of a semaphore has
// left, or each semaphore of a template. budgets.ledger keeps the balances of tenants, and of idle semaphores that were
// unloaded from memory.
//
// A tenant's name can be any text. A name that is too long or has control characters is stored and listed as its hash.
// So an operator may also name a tenant by that hash.

// TenantBalance is what a tenant has left of its own budgets. In the result of TemplateBalances, it is what one
// semaphore has left of its common budgets.
type TenantBalance struct {
	// Semaphore is the semaphore's name. Only TemplateBalances sets it, in place of Tenant.
	Semaphore string
	// Tenant is the name. A name that is over NameMax bytes or has control characters is not kept: then Tenant is its
	// SHA-256 in hexadecimal, and Hashed is set.
	Tenant string
	Hashed bool
	// Cursor can be passed as BalanceFilter.After, to continue the list after this entry. It is never empty.
	Cursor string
	// Budgets are sorted by name. There are none if the tenant has no budgets of its own, or none any more.
	Budgets []BudgetStatus
}

// Left returns the smallest fraction of a full budget that the tenant has left. It is at most 1, and negative in debt.
func (b TenantBalance) Left() float64 {
	left := 1.0
	for _, status := range b.Budgets {
		left = min(left, float64(status.Balance)/float64(status.Capacity()))
	}
	return left
}

// BalanceFilter says which balances of tenants to list. The zero value matches all.
type BalanceFilter struct {
	Tenant string // Tenant selects one tenant, even if it has spent nothing. The other fields are then ignored.
	Prefix string // Prefix selects the names that begin with it.
	After  string // After is the Cursor behind which the list begins.
}

// TenantBalances returns at most count balances of the tenants of a semaphore, in byte order of their names. A tenant
// has a balance from its first charge until its budgets are full again. A call takes no longer if there are many more
// tenants than count. The error is ErrUnknownSemaphore. Grants go on between two calls, so a list of several pages is
// no snapshot of one moment.
func (s *State) TenantBalances(
	now time.Duration, name string, f BalanceFilter, count int,
) (list []TenantBalance, err error) {
	s.Expire(now)
	sem, _ := s.findOrPreview(name)
	if sem == nil {
		return nil, unknownSemaphore(name)
	}
	add := func(entry TenantBalance, balance *budget.Balance) {
		entry.Budgets = s.budgets.statusOf(balance)
		list = append(list, entry)
	}
	if f.Tenant != "" {
		add(TenantBalance{Tenant: f.Tenant, Cursor: f.Tenant}, s.budgets.listedTenantBalance(sem, f.Tenant))
		return list, nil
	}
	prefix := tenantKey(name, "")
	from := ""
	if f.After != "" {
		from = prefix + f.After + "\x00" // This is the lowest possible key after the cursor.
	}
	for key := range s.budgets.ledger.Range(prefix+f.Prefix, from) {
		if len(list) >= count {
			break
		}
		tenant := key[len(prefix):]
		// A cursor must not be empty, so the tenant "" gets "\x01", which sorts before all other names.
		entry := TenantBalance{Cursor: max(tenant, "\x01")}
		entry.Tenant, entry.Hashed = strings.CutPrefix(tenant, tenantSeparator) // A second separator marks a hash.
		rules := s.budgets.rulesAt(sem, sem.def.BudgetsOf(tenant))
		add(entry, s.budgets.ledger.Open(key, rules))
	}
	return list, nil
}

// TemplateBalances returns one page of the balances of a template's semaphores: at most count names that sort behind
// after, in byte order. It loads no idle semaphore. The error is ErrUnknownTemplate.
//
// The caller must skip the entries without Budgets. Those are semaphores whose budgets are full and not topped up, or
// that do not belong to the template. They are listed so that count bounds the work of a call. A declared semaphore
// belongs to the template that it would follow otherwise.
func (s *State) TemplateBalances(
	now time.Duration, pattern, after string, count int,
) (list []TenantBalance, err error) {
	s.Expire(now)
	if _, err := s.Template(pattern); err != nil {
		return nil, err
	}
	prefix := prefixOf(pattern)
	name := s.catalog.nextName(prefix, after)
	for ; name != "" && len(list) < count; name = s.catalog.nextName(prefix, name) {
		entry := TenantBalance{Semaphore: name, Cursor: name}
		if t := s.catalog.templates.match(name); t != nil && t.Pattern == pattern {
			entry.Budgets = s.budgets.statusOf(s.commonBalance(name))
		}
		toppedUp := slices.ContainsFunc(entry.Budgets, func(b BudgetStatus) bool { return b.TopUp > 0 })
		if entry.Left() == 1 && !toppedUp {
			entry.Budgets = nil
		}
		list = append(list, entry)
	}
	return list, nil
}

// commonBalance returns the balance of the named semaphore's common budgets and added rates, without loading
// the semaphore. The caller must not change it.
func (s *State) commonBalance(name string) *budget.Balance {
	if sem, ok := s.findLoaded(name); ok {
		all := sem.budgets.Copy()
		all.Join(sem.addedBalance())
		return &all
	}
	return s.budgets.ledger.Open(name, s.catalog.rulesOfKey(name))
}

// SetTime records what the wall clock shows at now, for calendar quotas. Call it before Load, and then about once a
// second. Until then, the leader's clock counts from 1970.
func (s *State) SetTime(now time.Duration, wall time.Time) {
	moved := s.budgets.ledger.SetTime(now, wall)
	if moved {
		s.Expire(now)
		s.markAllPending() // The semaphores' alarms were computed from the old wall time.
		s.servePending()
	}
}

// CalendarAhead returns how far in the future the windows of quotas lie, because a clock was wrong. They stay there
// until Refill.
func (s *State) CalendarAhead(now time.Duration) time.Duration { return s.budgets.ledger.Ahead(now) }

// ZoneOf returns the time zone that a quota means by a name such as Europe/Paris, or nil if this server lacks it. The
// name "" is UTC. Each zone that it finds stays in memory. It is safe for concurrent use.
func ZoneOf(name string) *time.Location { return budget.ZoneOf(name) }

// UnknownZones returns the time zones of quotas that this server lacks, each with one semaphore or template that has
// it. Another server has accepted them, and this one counts those quotas in UTC.
func (s *State) UnknownZones() map[string]string {
	owners := map[string]string{}
	note := func(name string, d *Definition) {
		for _, b := range d.AllBudgets {
			owners[b.Zone] = name
		}
	}
	s.catalog.semaphores.Scan(func(name string, sem *semaphore) bool {
		if sem.template == "" {
			note(name, &sem.def)
		}
		return true
	})
	for _, t := range s.catalog.templates.list {
		note(t.Pattern, &t.Definition)
	}
	maps.DeleteFunc(owners, func(zone, _ string) bool { return budget.KnowsZone(zone) })
	return owners
}

// rewindCalendar brings the windows of quotas back to the present, if a wrong clock has moved them into the future.
func (s *State) rewindCalendar() {
	if s.budgets.ledger.Ahead(s.now) > 0 {
		s.budgets.ledger.Rewind(s.catalog.ownBalances)
		s.markAllPending()
	}
}

// OnWarning sets the callback for the warnings to callers that only an operator can end. f runs within the calls of
// State, and must not change the State.
func (s *State) OnWarning(f func(string)) { s.budgets.reportWarningsTo(f) }
