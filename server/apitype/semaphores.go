package apitype

import "time"

// SlotStatus is a slot that is named or disabled.
type SlotStatus struct {
	Number   int    `json:"number"`         // The slot's number, from 0.
	Name     string `json:"name,omitempty"` // The slot's name, if it has one.
	Taken    bool   `json:"taken"`          // True if the slot is held or cooling.
	Disabled bool   `json:"disabled"`       // True if the slot was taken out of service.
}

// Named is what requests have added to a semaphore's definition.
type Named struct {
	// The limit for the requests that name one.
	Limit int `json:"limit,omitempty"`
	// How many of the permits in use do not count against that limit, because their holders have named none.
	Uncounted int `json:"uncounted,omitempty"`
	// The rates for the requests that name one, as the field `rate` of a request takes them.
	Rate string `json:"rate,omitempty" example:"10/1s;1000/1d"`
}

// Unadopted says what the waiters of a semaphore name, and how to let them adopt it.
type Unadopted struct {
	// What the semaphore has and what its waiters name, for people. Its wording may change.
	Text string `json:"text"`
	// The commands that let the waiters adopt it, in order, for a POSIX shell. They may raise the limit. There are none
	// if the semaphore has settings that callers cannot name.
	Commands []string `json:"commands,omitempty"`
}

// Observation is what a semaphore or a template with observe_only has seen.
type Observation struct {
	// The milliseconds that the counts cover: since observing began, or since this leader was elected.
	ForMS int64 `json:"for_ms"`
	// How many requests were granted.
	Requests int64 `json:"requests"`
	// How many of those requests would have been held back.
	OverLimit int64 `json:"over_limit"`
	// That number for each cause: `permits`, `budget`, `share` and `share_budget`.
	ByCause map[string]int64 `json:"by_cause"`
	// The ten tenants, or semaphores of a template, that were over the limit most often.
	Top []NameCount `json:"top"`

	// For a template with `share_by`, the ten tenants that were over the limit most often, in all its semaphores
	// together.
	TopShares []NameCount `json:"top_shares,omitempty"`
}

// NameCount says how often a tenant or a name was over the limit. Once more than 64 have been, count may be too low.
type NameCount struct {
	// The name of the tenant or semaphore.
	Name string `json:"name"`
	// How often it was over the limit. Once more than 64 names were over the limit, this may be too low.
	Count int64 `json:"count"`
}

// Pause says who paused a semaphore or a template, when and why.
type Pause struct {
	By     string    `json:"by,omitempty"`     // The user who paused it.
	At     time.Time `json:"at"`               // When it was paused.
	Reason string    `json:"reason,omitempty"` // The reason that this user gave.
}

// PauseChange is a template or a semaphore that was paused or resumed.
type PauseChange struct {
	Template  string `json:"template,omitempty"`                 // The pattern, if it is a template.
	Semaphore string `json:"semaphore,omitempty"`                // The name, if it is a semaphore.
	Ended     Pause  `json:"ended,omitzero" validate:"optional"` // The pause that a resume has ended.
}

// PreviousPolicy is the policy that a semaphore or a template had before a change.
type PreviousPolicy struct {
	// The policy's name. It is empty if there was no policy.
	Name string `json:"name"`
	// Its configuration. One of more than 2,000 characters is cut there, and ends with `…`.
	Config string `json:"config,omitempty"`
}
