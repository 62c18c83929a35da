package server

import (
	"time"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/monitor"
)

// semaphore is a semaphore with its definition and its status.
type semaphore struct {
	Name       string          `json:"name"`                                    // The semaphore's name.
	Rev        int64           `json:"rev"`                                     // The revision of the definition, which is also the `ETag`. It grows with each change, and need not start at 1.
	Declared   bool            `json:"declared"`                                // True if an operator has declared the semaphore, and false if a request has created it.
	ChangedAt  time.Time       `json:"changed_at,omitzero" validate:"optional"` // When the definition was last changed.
	ChangedBy  string          `json:"changed_by,omitempty"`                    // The user who last changed the definition.
	Definition definition      `json:"definition"`
	Status     semaphoreStatus `json:"status"`
	Warnings   []string        `json:"warnings,omitempty"` // After a PUT or PATCH, sentences about values that are valid but probably not what you meant.
}

// semaphoreStatus is the present state of a semaphore: limit = in_use + cooling + disabled + available - over_committed.
type semaphoreStatus struct {
	InUse         int   `json:"in_use"`                // Permits that are held.
	Cooling       int   `json:"cooling"`               // Permits that were released, but stay unavailable until the semaphore's `min_hold` is over.
	Available     int   `json:"available"`             // Permits that can be granted now.
	OverCommitted int   `json:"over_committed"`        // Permits that are held beyond a limit that was lowered, or is only observed. If 8 are held and you lower the limit to 5, this is 3.
	Leases        int   `json:"leases"`                // The number of leases.
	Waiting       int   `json:"waiting"`               // The number of waiting requests.
	OldestWaitMS  int64 `json:"oldest_wait_ms"`        // How long the oldest waiting request has waited, in milliseconds.
	NextEndMS     int64 `json:"next_end_ms,omitempty"` // The milliseconds until the next lease ends, unless it is renewed.
	GrantedTotal  int64 `json:"granted_total"`         // The number of grants since this leader was elected.
	RestingMS     int64 `json:"resting_ms,omitempty"`  // For how many more milliseconds nothing is granted, because the nodes have lost data. Renewals and releases work meanwhile.
	Stalled       bool  `json:"stalled"`               // True if a holder is probably dead: somebody waits, but nothing was granted, renewed or released for a whole TTL.

	Pause     *pause `json:"pause,omitempty"`      // Who paused the semaphore, when and why. It is left out unless the semaphore is paused.
	BlockedAt string `json:"blocked_at,omitempty"` // The semaphore that keeps the first waiter waiting, if your token may read it. Lists of semaphores leave this out.
	limitsStatus
	deprecatedStatus
} //	@Description	The present state of a semaphore. Its limit is always `in_use` + `available` + `cooling` + `disabled` - `over_committed`.

func semaphoreOf(s *engine.Semaphore) semaphore {
	st := &s.Status
	return semaphore{
		Name: s.Name, Rev: s.Rev, Declared: s.Declared, ChangedAt: s.ChangedAt.UTC().Truncate(time.Millisecond), ChangedBy: s.ChangedBy,
		Definition: definitionOf(&s.Definition),
		Status: semaphoreStatus{
			InUse: st.InUse, Cooling: st.Cooling, Available: st.Available, OverCommitted: st.OverCommitted, Leases: st.Leases,
			Waiting: st.Waiting, OldestWaitMS: st.OldestWait.Milliseconds(), NextEndMS: st.NextEnd.Milliseconds(),
			GrantedTotal: st.GrantedTotal, RestingMS: st.Resting.Milliseconds(), Stalled: st.Stalled, limitsStatus: limitsStatusOf(s),
			Pause: pauseOf(&s.Definition), deprecatedStatus: deprecatedStatus{st.NextEnd.Milliseconds(), st.Resting.Milliseconds()},
		},
	}
}

// pause says who paused a semaphore or a template, when and why.
type pause struct {
	By     string    `json:"by,omitempty"`     // The user who paused it.
	At     time.Time `json:"at"`               // When it was paused.
	Reason string    `json:"reason,omitempty"` // The reason that this user gave.
}

func pauseOf(d *engine.Definition) *pause {
	if d.Pause.At == 0 {
		return nil
	}
	return &pause{d.Pause.By, time.UnixMilli(d.Pause.At).UTC(), d.Pause.Reason}
}

// limitsStatus is the state of a semaphore's budgets, shares and slots.
type limitsStatus struct {
	Template string `json:"template,omitempty"` // The pattern of the template that defines the semaphore.
	// True if a holder is alive but seems to hang: somebody waits, and a lease has lasted over three times as long as is usual, and longer than
	// the TTL. It is false until the leader has seen three leases end.
	HeldLong   bool             `json:"held_long,omitempty"`
	Disabled   int              `json:"disabled,omitempty"`    // Permits that are not available because their slots were taken out of service.
	BackoffMS  int64            `json:"backoff_ms,omitempty"`  // For how many more milliseconds nothing is granted, because a holder asked for a backoff.
	Blocked    *obstacle        `json:"blocked,omitempty"`     // Why the first waiter waits.
	Throttled  string           `json:"throttled,omitempty"`   // The budget that the first waiter waits for, or that refused a request in the last minute.
	ShortMS    int64            `json:"short_ms,omitempty"`    // About how many more milliseconds the first waiter must wait for the budget in `throttled`.
	Emptied    bool             `json:"emptied,omitempty"`     // True if a loss of data or a restore has emptied a quota. A refill or the next calendar period ends that.
	Balances   map[string]int64 `json:"balances,omitempty"`    // What is left of each budget. A negative number is debt.
	ShareCount int              `json:"share_count,omitempty"` // The number of tenants that hold permits or wait.
	Shares     []shareStatus    `json:"shares,omitempty"`      // Up to 100 tenants, those with the most waiters first, and then those with the most permits. Lists of semaphores leave this out.
	Slots      []slotStatus     `json:"slots,omitempty"`       // The slots that are named or disabled. Lists of semaphores leave this out.

	DisabledTaken int          `json:"disabled_taken,omitempty"` // The number of disabled slots that are still held or cooling.
	Observed      *observation `json:"observed,omitempty"`       // What a semaphore with `observe_only` has seen. Lists leave this out, and a template counts for all its semaphores.
}

// shareStatus is a share that holds permits, waits, or has spent of its own budgets.
type shareStatus struct {
	Name    string `json:"name"`    // The tenant's name.
	Permits int    `json:"permits"` // The tenant's permits that are held or cooling.
	Waiting int    `json:"waiting"` // The number of the tenant's waiting requests.
	Max     int    `json:"max"`     // The most permits that the tenant may hold, or 0 if it has no cap.

	Balances map[string]int64 `json:"balances,omitempty"` // What is left of each of the tenant's own budgets.
}

// slotStatus is a slot that is named or disabled.
type slotStatus struct {
	Number   int    `json:"number"`         // The slot's number, from 0.
	Name     string `json:"name,omitempty"` // The slot's name, if it has one.
	Taken    bool   `json:"taken"`          // True if the slot is held or cooling.
	Disabled bool   `json:"disabled"`       // True if the slot was taken out of service.
}

func limitsStatusOf(s *engine.Semaphore) limitsStatus {
	st := &s.Status
	out := limitsStatus{Template: s.Template, HeldLong: st.HeldLong, Disabled: st.Disabled, BackoffMS: st.Backoff.Milliseconds(), ShareCount: st.Shares}
	out.Throttled = st.Throttled
	out.ShortMS = monitor.ShortFor(s).Milliseconds()
	out.Emptied = st.Emptied
	out.DisabledTaken = st.DisabledTaken
	out.Observed = observationOf(st.Observed)
	switch {
	case st.Obstacle.Cause == "":
	case st.Obstacle.Semaphore == s.Name:
		out.Blocked = new(obstacleOf(st.Obstacle))
	default: // the reader's token may not be for that one
		out.Blocked = &obstacle{Cause: "other_semaphore"}
	}
	if st.Detail == nil {
		return out
	}
	out.Balances = balancesOf(st.Detail.Budgets)
	for _, share := range st.Detail.Shares {
		var own map[string]int64
		if share.Budgets != nil {
			own = balancesOf(share.Budgets.Budgets)
		}
		out.Shares = append(out.Shares, shareStatus{Name: share.Name, Permits: share.Permits, Waiting: share.Waiting, Max: share.Max, Balances: own})
	}
	for _, slot := range st.Detail.Slots {
		out.Slots = append(out.Slots, slotStatus(slot))
	}
	return out
}

func balancesOf(budgets []rules.BudgetStatus) map[string]int64 {
	balances := map[string]int64{}
	for _, b := range budgets {
		balances[b.Name] = b.Balance
	}
	return balances
}

// observation is what a semaphore or a template with observe_only has seen.
type observation struct {
	ForMS     int64            `json:"for_ms"`     // The milliseconds that the counts cover: since observing began, or since this leader was elected.
	Requests  int64            `json:"requests"`   // How many requests were granted.
	OverLimit int64            `json:"over_limit"` // How many of those requests would have been held back.
	ByCause   map[string]int64 `json:"by_cause"`   // That number for each cause: `permits`, `budget`, `share` and `share_budget`.
	Top       []nameCount      `json:"top"`        // The ten tenants, or semaphores of a template, that were over the limit most often.

	TopShares []nameCount `json:"top_shares,omitempty"` // For a template with `share_by`, the ten tenants that were over the limit most often, in all its semaphores together.
}

// nameCount says how often a share or a name was over the limit. Once more than 64 have been, count may be too low.
type nameCount struct {
	Name  string `json:"name"`  // The name of the tenant or semaphore.
	Count int64  `json:"count"` // How often it was over the limit. Once more than 64 names were over the limit, this may be too low.
}

func observationOf(o *rules.Observation) *observation {
	if o == nil {
		return nil
	}
	out := &observation{o.For.Milliseconds(), o.Requests, o.OverLimit, o.ByCause, []nameCount{}, nil}
	for _, top := range o.Top {
		out.Top = append(out.Top, nameCount(top))
	}
	for _, top := range o.TopShares {
		out.TopShares = append(out.TopShares, nameCount(top))
	}
	return out
}
