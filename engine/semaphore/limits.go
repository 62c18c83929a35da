package semaphore

import (
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/definition"
	"github.com/permitd/permitd/engine/internal/tombstone"
)

// Limits of what may be asked for.
const (
	LimitMax          = definition.LimitMax       // permits of a semaphore
	WeightMax         = 10_000                    // permits that one request takes of one semaphore
	SemaphoresOfLease = 16                        // semaphores that one request may name
	NameMax           = definition.NameMax        // bytes of a semaphore's name
	HolderMax         = 128                       // bytes
	KeyMax            = 128                       // bytes
	NestedInMax       = 512                       // bytes
	DescriptionMax    = definition.DescriptionMax // bytes
	ConfigMax         = definition.ConfigMax      // bytes of a policy's configuration
	MaxWaitersMax     = definition.MaxWaitersMax
	PriorityMax       = 100
	PriorityStep      = definition.PriorityStep // the head start that one step of priority gives

	WaitMax   = 24 * time.Hour // how long a request may stay in the queue
	TTLMin    = definition.TTLMin
	TTLMaxMax = definition.TTLMaxMax // the longest ttl_max of a definition

	PlaceKept  = 15 * time.Second // how long a place in the queue waits for a client that is away
	PlaceValid = 10 * time.Minute // how long an Acquire.Arrival counts
	ReturnMax  = 4 * time.Second  // a new leader waits at most so long for those who have waited at least so long
	EndedKept  = tombstone.Kept   // how long it is remembered how a lease ended
	EndedMax   = 100_000          // how many ended leases are remembered in full; of the others only how they ended, and in format 2 nothing
	UnusedKept = time.Hour        // how long a semaphore that was created on use outlives its last use
)

// ForecastMax is the longest wait that a caller is told. It stands for any longer one, too.
const ForecastMax = budget.PeriodMax

// Never is a time that does not come. With it as its TTL, a lease lives until it is released or broken.
const Never = time.Duration(1<<63 - 1)

// Bounds of Limits, costs and templates.
const (
	BudgetsMax        = budget.CountMax         // of a semaphore
	BudgetNameMax     = budget.NameMax          // bytes
	CostsMax          = 128                     // budgets that a request or a release may name
	AmountMax         = budget.AmountMax        // of a rate, a burst or a cost
	SlotNamesMax      = definition.SlotNamesMax // named or disabled slots of a semaphore
	ShareOverridesMax = definition.ShareOverridesMax
	SharesListed      = 100 // in Detail.Shares
	TemplatesMax      = 1000
)
