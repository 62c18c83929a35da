package semaphore

import (
	"github.com/permitd/permitd/engine/internal/apierror"
	"github.com/permitd/permitd/engine/internal/budget"
	"github.com/permitd/permitd/engine/internal/definition"
	"github.com/permitd/permitd/engine/internal/observation"
	"github.com/permitd/permitd/engine/internal/overload"
	"github.com/permitd/permitd/engine/internal/slots"
)

// These types are defined by the packages below this one, and are part of its API.
type (
	// Error says why a request was refused, for other reasons than that no permit was free. errors.Is compares its
	// Kind.
	Error = apierror.Error

	// Definition says what a semaphore is. The comment of engine.Definition lists its fields and their defaults.
	Definition = definition.Definition
	// Pause says who paused a semaphore or a template, when and why.
	Pause = definition.Pause
	// Binding ties a semaphore to a policy. The zero value is none.
	Binding = definition.Binding
	// Limits are the budgets, tenant overrides and slots of a Definition. They are shared, so never change them: make a
	// copy.
	Limits = definition.Limits

	// Budget is a token bucket that refills steadily by Amount in each Per, or a quota that has Amount anew in each
	// Window.
	Budget = budget.Budget
	// BudgetStatus is a budget as it is now.
	BudgetStatus = budget.BudgetStatus

	// Slots is an immutable set of slot numbers.
	Slots = slots.Slots
	// Span is a run of slots, both ends included.
	Span = slots.Span
	// SlotStatus is a slot as it is now.
	SlotStatus = slots.SlotStatus

	// Observation counts the requests over the limits of a semaphore or template with ObserveOnly.
	Observation = observation.Observation
	// NameCount says how often a tenant or a name was over a limit.
	NameCount = observation.NameCount

	// Allowance counts what each user has of a resource of the server. Near its limit, the heaviest users are refused
	// first.
	Allowance = overload.Allowance
	// Charge is an amount that counts against an Allowance until it is released.
	Charge = overload.Charge
	// AllowanceStatus is a snapshot of an Allowance, in its unit.
	AllowanceStatus = overload.AllowanceStatus
)

// ChainName is the name of the Binding that stands for a list of policies.
const ChainName = definition.ChainName
