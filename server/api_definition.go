package server

import (
	"fmt"
	"time"

	"github.com/go-json-experiment/json"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/monitor"
	"github.com/permitd/permitd/server/internal/params"
)

// Budgets, shares and slots, as the API has them.

// limits are the budgets, share overrides and slots of a definition. A PATCH merges the objects, where null removes an entry, and
// replaces the lists.
type limits struct {
	Budgets        map[string]*budget `json:"budgets,omitempty"`                                       // The rates and quotas that every request pays, by name. There can be up to 8.
	BackoffMax     *duration          `json:"backoff_max,omitempty" swaggertype:"string" example:"1m"` // The longest backoff that a release may ask for, up to `24h`. Default: `1m` with budgets, and otherwise `0s`, which ignores backoffs.
	ShareOverrides map[string]*int    `json:"share_overrides,omitempty"`                               // Caps for up to 1,000 single tenants, which replace `share_max`.
	Slots          []slotName         `json:"slots,omitempty" swaggertype:"array,string"`              // Up to 1,000 names for the permits. Leave `limit` out, because the limit is the number of names.
	DisabledSlots  []slotName         `json:"disabled_slots,omitempty" swaggertype:"array,string"`     // Slots that are not granted, by name, or by number if they have no names. A PATCH can also add one with `"+3"` or remove one with `"-2"`.

	ShareBudgets map[string]map[string]*budget `json:"share_budgets,omitempty"` // Budgets for up to 1,000 single tenants. The entry `"*"` applies to each tenant that is not listed.

	slotsChanged bool // a PATCH gave DisabledSlots as changes
}

// slotName is written as a string or a number.
type slotName string

func (n *slotName) UnmarshalJSON(text []byte) error {
	if text[0] != '"' && (text[0] < '0' || text[0] > '9') {
		return params.ValueError(fmt.Sprintf("the name or the number of a slot, not %.64s", text))
	}
	*n = slotName(params.Unquote(text))
	return nil
}

// costs are amounts by budget. An amount cannot be null, which is how JavaScript writes NaN: it would cost nothing.
type costs map[string]int64

func (c *costs) UnmarshalJSON(text []byte) error {
	var amounts map[string]*int64
	valid := json.Unmarshal(text, &amounts) == nil
	*c = make(costs, len(amounts))
	for name, n := range amounts {
		valid = valid && n != nil
		if valid {
			(*c)[name] = *n
		}
	}
	if !valid {
		return params.ValueError(fmt.Sprintf(`an integer for each budget, such as {"tokens":12000}, not %.64s`, text))
	}
	return nil
}

func (q *releaseRequest) usage() rules.Usage {
	return rules.Usage{Used: q.Used, Backoff: time.Duration(q.Backoff)}
}

// limitsOf makes a deep copy, since a PATCH is decoded into it.
func limitsOf(l *rules.Limits) limits {
	if l == nil {
		return limits{}
	}
	out := limits{
		Budgets: budgetsOf(l.Budgets), ShareBudgets: map[string]map[string]*budget{}, ShareOverrides: map[string]*int{},
		Slots: convertNames[slotName](l.Slots), DisabledSlots: convertNames[slotName](l.DisabledSlots),
	}
	if l.BackoffMax != nil {
		out.BackoffMax = new(duration(*l.BackoffMax))
	}
	for share, budgets := range l.ShareBudgets {
		out.ShareBudgets[share] = budgetsOf(budgets)
	}
	for share, most := range l.ShareOverrides {
		out.ShareOverrides[share] = &most
	}
	return out
}

// engine returns nil if nothing is set.
func (l *limits) engine() *rules.Limits {
	out := &rules.Limits{
		Budgets: engineBudgets(l.Budgets), ShareBudgets: map[string]map[string]rules.Budget{},
		BackoffMax: (*time.Duration)(l.BackoffMax), ShareOverrides: map[string]int{},
		Slots: convertNames[string](l.Slots), DisabledSlots: convertNames[string](l.DisabledSlots),
	}
	for share, given := range l.ShareBudgets {
		if !removesShare(given) {
			out.ShareBudgets[share] = engineBudgets(given)
		}
	}
	for share, most := range l.ShareOverrides {
		if most != nil {
			out.ShareOverrides[share] = *most
		}
	}
	if out.BackoffMax == nil && len(out.Budgets)+len(out.ShareBudgets)+len(out.ShareOverrides)+len(out.Slots)+len(out.DisabledSlots) == 0 {
		return nil
	}
	return out
}

// removesShare reports whether an entry of share_budgets is null or has only nulls, so that the share has the budgets of * again.
// Only {} exempts a share.
func removesShare(given map[string]*budget) bool {
	exempt := given != nil && len(given) == 0
	return !exempt && len(engineBudgets(given)) == 0
}

func convertNames[To, From ~string](names []From) (out []To) {
	if len(names) == 1 && names[0] == "" { // the empty list in a form
		return nil
	}
	for _, name := range names {
		out = append(out, To(name))
	}
	return out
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

// obstacle says why a request waits. Behind others in line, it is what the first one waits for.
type obstacle struct {
	Cause    string `json:"cause,omitempty" enums:"permits,budget,backoff,share,reserved,paused,recovering,revoking,other_semaphore"` // Why the request waits, or why the first request ahead of it waits. The manual's page on the queue explains each cause.
	Budget   string `json:"budget,omitempty"`                                                                                         // The budget that has too little left, or that is too small for the cost.
	Share    string `json:"share,omitempty"`                                                                                          // The tenant that has reached its cap, or whose own budget has too little left.
	ShareMax int    `json:"share_max,omitempty"`                                                                                      // The most permits that this tenant may hold.
}

func obstacleOf(o rules.Obstacle) obstacle { return obstacle{o.Cause, o.Budget, o.Share, o.ShareMax} }

// explainObstacle says in a sentence why a request waits; "" if the leader did not say.
func explainObstacle(o rules.Obstacle) string {
	left := duration(max(time.Second, o.For.Round(time.Second)))
	switch o.Cause {
	case rules.CausePermits:
		return fmt.Sprintf("too few permits of %s are free", o.Semaphore)
	case rules.CauseBudget:
		owner := o.Semaphore
		why := ""
		if o.Share != "" {
			owner = fmt.Sprintf("the share %q of %s", o.Share, o.Semaphore)
		}
		if o.Lost {
			why = ": it was emptied after a loss of data; permitd refill fills it"
		}
		if o.For >= rules.ForecastMax {
			return fmt.Sprintf("the budget %s of %s is short, and refills too slowly to wait for%s", o.Budget, owner, why)
		}
		return fmt.Sprintf("the budget %s of %s is short for about %s%s", o.Budget, owner, left, why)
	case rules.CauseBackoff:
		return fmt.Sprintf("%s grants nothing for another %s: a holder asked for a backoff", o.Semaphore, left)
	case rules.CauseShare:
		return fmt.Sprintf("the share %q of %s would exceed its cap of %d", o.Share, o.Semaphore, o.ShareMax)
	case rules.CauseReserved:
		return fmt.Sprintf("what is free of %s is reserved for an older request, which polls or needs other semaphores too", o.Semaphore)
	case rules.CauseRevoking:
		return fmt.Sprintf("the superseded holders of %s are stopping, for at most %s", o.Semaphore, left)
	case rules.CauseRecovering:
		return fmt.Sprintf("%s grants nothing while the cluster recovers", o.Semaphore)
	case rules.CausePaused:
		return o.Semaphore + " is paused, or all its slots are disabled"
	}
	return ""
}
