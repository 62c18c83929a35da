// Package storage has the table of storage formats.
//
// During an upgrade, a server of the older release may become the leader at any time. So a cluster keeps its format
// until an operator finishes the upgrade, and uses only what every server of that format understands. Each constant
// names the first format with a feature:
//
//	if s.format < storage.FormatConsume {
//		// Refuse, since the next leader might take the consume for an acquire.
//	}
package storage

// This release reads and writes the formats from OldestFormat to NewestFormat. Data of format 1 is migrated.
const (
	OldestFormat = 2
	NewestFormat = 6
)

// Format 3 came with release 0.3.
const (
	// Definitions have budgets, caps for single tenants and named slots, and requests have costs.
	FormatLimits = 3
	// Definitions have priority_step.
	FormatPriorityStep = 3
	// Definitions can name a built-in policy.
	FormatBuiltinPolicies = 3
	// Templates define semaphores.
	FormatTemplates = 3
	// Leases can be revoked.
	FormatRevoke = 3
	// Ended leases and outdated attempts leave tombstones.
	FormatTombstones = 3
	// The history of leases and the acts of operators are stored.
	FormatHistory = 3
)

// Format 4 came with release 0.4.
const (
	FormatConsume        = 4 // A request can pay its cost without taking a lease.
	FormatQuotas         = 4 // Budgets have quota, counts and debt_max.
	FormatShareBudgets   = 4 // Tenants have budgets of their own.
	FormatStoredBalances = 4 // A balance is stored by itself, so its idle semaphore can be unloaded.
	FormatLossDates      = 4 // Semaphores and templates store the date of a loss of data.
	FormatWaiterCounts   = 4 // Long waiters are counted, so a new leader knows when all are back.
	FormatFollowers      = 4 // The followers are stored, so a new leader can gather their requests.
	FormatSuperseded     = 4 // A request that was superseded is stored as such.
	FormatOwnPause       = 4 // One name of a template can be paused, and still follow the template.
	FormatKeyring        = 4 // The signing secret can be replaced.
	FormatRealms         = 4 // Signed tokens have realms.
	FormatLenientConfig  = 4 // The configuration of a built-in policy need not be in its plain spelling.
)

// Format 5 came with release 0.5.
const (
	FormatSharedDefinitions = 5 // The names of a template refer to its definition, and store no copy.
	FormatPauseDetails      = 5 // A pause says who began it, when and why.
	FormatRemovedWaiters    = 5 // A waiter that an operator removed is stored as such.
	FormatDeletedRevisions  = 5 // The revisions of deleted definitions are stored.
	FormatSelfBlockedShares = 5 // The counts of waiters leave out the tenants that their own limits hold back.
)

// Format 6 came with release 0.6.
const (
	FormatObserveOnly = 6 // Definitions have observe_only.
)
