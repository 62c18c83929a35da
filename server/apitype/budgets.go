package apitype

// Balance is what remains of a budget.
type Balance struct {
	Remaining int64 `json:"remaining"` // How much is left. A negative number is debt.
	Quota     int64 `json:"quota"`     // How much the budget gives in each `window_ms`, with its present top-up.
	WindowMS  int64 `json:"window_ms"` // The period of the rate or quota, in milliseconds. A month counts as 30 days.
	RefillMS  int64 `json:"refill_ms"` // The milliseconds until there is more to spend. It is 0 if the budget is full.
	// The name of the cost that the budget counts. If it is missing, that cost has the budget's own name.
	Counts string `json:"counts,omitempty"`
}

// OwnBalance is what remains of one budget of a tenant.
type OwnBalance struct {
	Balance
	Capacity int64 `json:"capacity"`         // How much the budget holds when it is full, which includes `top_up`.
	TopUp    int64 `json:"top_up,omitempty"` // By how much the quota is raised until its period ends.
}

// ShareBalance is what is left of the budgets of one tenant, or of one semaphore of a template.
type ShareBalance struct {
	// In the list of a template, the semaphore's name. `share` is then empty.
	Semaphore string `json:"semaphore,omitempty"`
	// The tenant's name. It is empty for the requests that name no tenant.
	Share string `json:"share"`
	// True if the name is over 200 bytes or has control characters. `share` is then its SHA-256.
	Hashed bool `json:"hashed,omitempty"`
	// The smallest fraction that is left of any of the budgets. It is 1 if all are full, and negative in debt.
	Left float64 `json:"left"`
	// What is left of each budget, by its name.
	Budgets map[string]OwnBalance `json:"budgets"`
}

// ToppedUp is a budget right after a top-up, before any waiter was served.
type ToppedUp struct {
	// The part of the amount that was applied.
	Added int64 `json:"added"`
	// True if nothing was added, because this top-up was already applied with the same key. If the budget no longer
	// exists, all numbers are 0.
	Repeated bool `json:"repeated,omitempty"`
	OwnBalance
	// Sentences that say why less was added, that a quota is still spent, or that the name may be misspelled.
	Warnings []string `json:"warnings,omitempty"`
}

// Trial separates the budgets of semaphores with observe_only from the budgets that are enforced.
type Trial struct {
	// The same as `budgets`, but without the semaphores that only observe.
	Enforced map[string]Balance `json:"enforced,omitempty"`
	// The largest cost that the observing budgets would allow, by the name of the cost.
	Bursts map[string]int64 `json:"bursts,omitempty"`
	// The attribute on which `bursts` depends, if tenants have budgets of their own.
	ShareBy string `json:"share_by,omitempty"`
}

// KeptSpent is what quotas are known to have spent although data was lost, and what a refill has not given back.
type KeptSpent struct {
	// The amount for each common quota.
	Common map[string]int64 `json:"common,omitempty"`
	// The amount for each quota of tenants, summed over the tenants.
	Shares map[string]int64 `json:"shares,omitempty"`
}
