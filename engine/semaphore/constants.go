package semaphore

import (
	"time"

	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/definition"
	"github.com/permitd/permitd/engine/internal/tombstone"
)

// Limits of what may be asked for.
const (
	// LimitMax is the most permits that a semaphore may have.
	LimitMax = definition.LimitMax
	// WeightMax is the most permits that one request may take of one semaphore.
	WeightMax = 10_000
	// SemaphoresOfLease is the most semaphores that one request may name.
	SemaphoresOfLease = 16
	// NameMax bounds a semaphore's name, in bytes.
	NameMax = definition.NameMax
	// HolderMax bounds a holder's name, in bytes.
	HolderMax = 128
	// KeyMax bounds a key, in bytes.
	KeyMax = 128
	// NestedInMax bounds Acquire.NestedIn, in bytes.
	NestedInMax = 512
	// DescriptionMax bounds a description, in bytes.
	DescriptionMax = definition.DescriptionMax
	// ConfigMax bounds a policy's configuration, in bytes.
	ConfigMax = definition.ConfigMax
	// MaxWaitersMax is the largest MaxWaiters that a definition may have.
	MaxWaitersMax = definition.MaxWaitersMax
	// PriorityMax is the highest priority, and its negative is the lowest.
	PriorityMax = 100
	// PriorityStep is how much earlier a request counts as having arrived for each step of its priority.
	PriorityStep = definition.PriorityStep

	// WaitMax is how long a request may stay in the queue.
	WaitMax = 24 * time.Hour
	TTLMin  = definition.TTLMin
	// TTLMaxMax is the longest ttl_max of a definition.
	TTLMaxMax = definition.TTLMaxMax

	// PlaceKept is how long a place in the queue is kept for a client that is away.
	PlaceKept = 15 * time.Second
	// PlaceValid is how long a client can get its place in the queue back by sending Acquire.Arrival.
	PlaceValid = 10 * time.Minute
	// StayMin and StayMax bound Acquire.Stay. A caller that polls within StayMax always has a valid place.
	StayMin = time.Second
	StayMax = PlaceValid
	// ReturnMax is the longest that a new leader holds grants back so that the last leader's waiters can reconnect.
	// Only a request that had been in the queue for at least ReturnMax is awaited that long.
	ReturnMax = 4 * time.Second
	// EndedKept is how long the state remembers how a lease ended.
	EndedKept = tombstone.Kept
	// EndedMax is how many ended leases are remembered in full. Older ones leave only a tombstone, which has hashes and
	// the cause of the end.
	EndedMax = 100_000
	// UnusedKept is how long a semaphore that was created on use outlives its last use.
	UnusedKept = time.Hour
)

// ForecastMax is the longest wait that a caller is told. It stands for any longer one, too.
const ForecastMax = budget.PeriodMax

// Never is a time that does not come. With it as its TTL, a lease lives until it is released or broken.
const Never = time.Duration(1<<63 - 1)

// Bounds of Limits, costs and templates.
const (
	// BudgetsMax is the most budgets that a semaphore may have.
	BudgetsMax = budget.CountMax
	// BudgetNameMax bounds a budget's name, in bytes.
	BudgetNameMax = budget.NameMax
	// CostsMax is the most budgets that a request or a release may name.
	CostsMax = 128
	// AmountMax bounds a rate, a burst and a cost.
	AmountMax = budget.AmountMax
	// SlotNamesMax is the most slots of a semaphore that may be named or disabled.
	SlotNamesMax       = definition.SlotNamesMax
	TenantOverridesMax = definition.TenantOverridesMax
	// TenantsListed is the most tenants in Detail.Tenants.
	TenantsListed = 100
	TemplatesMax  = 1000
)
