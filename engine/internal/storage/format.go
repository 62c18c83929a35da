// Package storage says which storage format each feature needs, so that old and new servers can share a cluster.
//
// During an upgrade, a server of the older release may become the leader at any time. So a cluster keeps its format
// until an operator finishes the upgrade, and uses only what every server of that format understands. Each constant
// names the first format with a feature:
//
//	if s.format < storage.FormatConsume {
//		// Refuse, since the next leader might take the consume for an acquire.
//	}
//
// # Adding a format
//
// During an upgrade, an older leader erases the fields that it does not know. You need a new format only if that does
// harm.
//
//  1. Raise NewestFormat, and add a constant that is named after the feature. If the server needs the constant,
//     engine/storage_format.go exports it.
//  2. Below that format, write the old records, and refuse the feature with upgrade_required. For a field of a
//     definition, extend definition.FormatOf.
//  3. Add the format to the table of releases in deploy/upgrade/README.md. Run "make compat", which opens the data of
//     every release.
package storage

// This release reads and writes the formats from OldestFormat to NewestFormat. Data of format 1 is migrated.
const (
	OldestFormat = 2
	NewestFormat = 6
)

// PrefixesOfUse begin the keys of the fence, and of revisions, semaphores, templates and policies. A server that is only
// started stores none of them, and a cluster that has been used keeps some even after its names have expired.
var PrefixesOfUse = []string{"fence", "r/", "s/", "t/", "policy/"}

// Format 3 came with release 0.3.
const (
	// FormatLimits means that definitions have budgets, caps for single tenants and named slots, and requests have
	// costs.
	FormatLimits = 3
	// FormatPriorityStep means that definitions have priority_step.
	FormatPriorityStep = 3
	// FormatBuiltinPolicies means that definitions can name a built-in policy.
	FormatBuiltinPolicies = 3
	// FormatTemplates means that templates define semaphores.
	FormatTemplates = 3
	// FormatRevoke means that leases can be revoked.
	FormatRevoke = 3
	// FormatTombstones means that ended leases and outdated attempts leave tombstones.
	FormatTombstones = 3
	// FormatHistory means that the history of leases and the operators' audit log are stored.
	FormatHistory = 3
)

// Format 4 came with release 0.4.
const (
	// FormatConsume means that a request can pay its cost without taking a lease.
	FormatConsume = 4
	// FormatQuotas means that budgets have quota, counts and debt_max.
	FormatQuotas = 4
	// FormatShareBudgets means that tenants have budgets of their own.
	FormatShareBudgets = 4
	// FormatStoredBalances means that a balance is stored by itself, so its idle semaphore can be unloaded.
	FormatStoredBalances = 4
	// FormatLossDates means that semaphores and templates store the date of a loss of data.
	FormatLossDates = 4
	// FormatWaiterCounts means that requests that waited long are counted, so a new leader knows when all are back.
	FormatWaiterCounts = 4
	// FormatFollowers means that the followers are stored, so a new leader can gather their requests.
	FormatFollowers = 4
	// FormatSuperseded means that a request that was superseded is stored as such.
	FormatSuperseded = 4
	// FormatOwnPause means that one semaphore of a template can be paused, and still follow the template.
	FormatOwnPause = 4
	// FormatKeyring means that the signing secret can be replaced.
	FormatKeyring = 4
	// FormatRealms means that a signed token can have a realm, which keeps its idempotency keys apart from those of
	// other users with the same name.
	FormatRealms = 4
	// FormatLenientConfig means that the configuration of a built-in policy may use shorthands, such as names of days.
	FormatLenientConfig = 4
)

// Format 5 came with release 0.5.
const (
	// FormatSharedDefinitions means that the semaphores of a template refer to its definition, and store no copy.
	FormatSharedDefinitions = 5
	// FormatPauseDetails means that a pause says who began it, when and why.
	FormatPauseDetails = 5
	// FormatRemovedWaiters means that a waiter that an operator removed is stored as such.
	FormatRemovedWaiters = 5
	// FormatDeletedRevisions means that the revisions of deleted definitions are stored.
	FormatDeletedRevisions = 5
	// FormatSelfBlockedShares means that the counts of waiters leave out the tenants that their own limits hold back.
	FormatSelfBlockedShares = 5
	// FormatCalls means that every server passes on the call that a client names.
	FormatCalls = 5
)

// Format 6 came with release 0.6.
const (
	// FormatObserveOnly means that definitions have observe_only.
	FormatObserveOnly = 6
)
