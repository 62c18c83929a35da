package apitype

import "time"

// LeasePermits are the permits of one semaphore in a lease.
type LeasePermits struct {
	// The semaphore's name.
	Semaphore string `json:"semaphore"`
	// How many permits the request asked for.
	Requested int `json:"requested"`
	// How many permits the lease holds. It differs from `requested` only if a policy changed it.
	Weight int `json:"weight"`
	// The numbers of the permits, from 0.
	Slots []int `json:"slots"`

	// The names of those permits, in the same order, if the semaphore has named slots.
	SlotNames []string `json:"slot_names,omitempty"`
	// What was charged to each budget.
	Cost map[string]int64 `json:"cost,omitempty"`

	// True if the permits do not count against the limit that other requests have added. Only lists of leases have it.
	Uncounted bool `json:"uncounted,omitempty"`

	// How the semaphore's policy failed, if the permits were granted in spite of a failure.
	PolicyFault string `json:"policy_fault,omitempty" example:"timeout"`
	// The reason that the policy gave. Only lists of leases have it, and only for a token with the scope `operate`.
	PolicyReason string `json:"policy_reason,omitempty"`
}

// LeaseInfo is a lease, as lists show it.
type LeaseInfo struct {
	// The public name of the lease. It is not the lease string, so you cannot renew or release with it.
	ID string `json:"id"`
	// The id that the queue listed for the request, if it differs from `id`. It is known until the leader changes.
	FirstID string `json:"first_id,omitempty"`
	// One item for each semaphore.
	Permits []LeasePermits `json:"permits"`
	// The lease's fencing token, which is larger than that of every earlier grant.
	Fence int64 `json:"fence"`
	// The holder's name, as lists and logs show it.
	Holder string `json:"holder"`
	// The user who asked, which is the name of the request's token.
	Principal string `json:"principal"`
	// The network address from which the request came. It is empty for a guest, which is a signed token without
	// `operate`.
	Address string `json:"address"`
	// Whether the request came over plain REST (`http`), a hold stream or the lease channel. The lease of a machine that
	// reboots has `fleetlock`.
	Via string `json:"via" enums:"http,hold,channel,fleetlock"`
	// When the lease was granted.
	GrantedAt time.Time `json:"granted_at"`
	// The milliseconds since the grant, without any time in which no server was running.
	AgeMS int64 `json:"age_ms"`
	// The milliseconds until the lease ends, unless it is renewed. It is left out if the lease never expires. It is 0
	// with `cooling`.
	EndsInMS *int64 `json:"ends_in_ms,omitempty"`
	// True if the lease has ended, but the semaphore's `min_hold` is not over.
	Cooling bool `json:"cooling,omitempty"`
	// True if an open connection keeps the lease alive. It stays true if the server of that connection has crashed.
	Kept bool `json:"kept,omitempty"`
	// True if the lease was granted between two polls, and its caller has not asked again yet.
	Uncollected bool `json:"uncollected,omitempty"`
	// True if the holder was told to stop. The lease is no longer renewed.
	Revoked bool `json:"revoked,omitempty"`
	// The tenant, if the semaphore has `share_by`.
	Share string `json:"share,omitempty"`
	// True if a semaphore that only observes would have held the request back.
	OverLimit bool `json:"over_limit,omitempty"`
}

// WaiterInfo is a request in the queue, as lists show it.
type WaiterInfo struct {
	// The request's id, which its lease will have too. It changes each time the client asks again.
	ID string `json:"id"`
	// The id of the request's first call, which names the request until the leader changes.
	FirstID string `json:"first_id,omitempty"`
	// How many requests are before this one in the list, which counts those of all tenants.
	Ahead int `json:"ahead"`
	// How many permits the request asks for, for each semaphore.
	Permits map[string]int `json:"permits"`
	// True if the request takes only one of the semaphores in `permits`. It waits in the queue of each.
	Any bool `json:"any,omitempty"`
	// The holder's name, as lists and logs show it.
	Holder string `json:"holder"`
	// The user who asked, which is the name of the request's token.
	Principal string `json:"principal"`
	// The network address from which the request came. It is empty for a guest, which is a signed token without
	// `operate`.
	Address string `json:"address"`
	// Whether the request came over plain REST (`http`), a hold stream or the lease channel.
	Via string `json:"via" enums:"http,hold,channel"`
	// The request's priority.
	Priority int `json:"priority"`
	// True if an operator has moved the request to the front.
	Promoted bool `json:"promoted,omitempty"`
	// How long the request has waited, in milliseconds.
	WaitedMS int64 `json:"waited_ms"`
	// True if the client has left. Its place is kept for a while, in case it asks again.
	Away bool `json:"away,omitempty"`
	// For a request with `stay`, the milliseconds within which its caller must ask again.
	StayMS int64 `json:"stay_ms,omitempty"`
	// The tenant, if the semaphore has `share_by`.
	Share string `json:"share,omitempty"`
	// What the request will take from each budget.
	Cost map[string]int64 `json:"cost,omitempty"`
	// The semaphore that keeps the request waiting, if your token may read it.
	BlockedAt string `json:"blocked_at,omitempty"`
}

// Promotion is a request right after it was promoted.
type Promotion struct {
	ID     string `json:"id"`     // The request's id, which its lease has too if it was granted.
	Holder string `json:"holder"` // The holder's name, as lists and logs show it.
	// True if the request was granted at once. Otherwise `/v1/why` says what it waits for.
	Granted bool `json:"granted"`
}

// Obstacle says why a request waits. If other requests are ahead of it, it says why the first of them waits.
type Obstacle struct {
	// Why the request waits, or why the first request ahead of it waits. The manual's page on the queue explains each
	// cause.
	Cause string `json:"cause,omitempty" enums:"permits,budget,backoff,share,reserved,paused,recovering,revoking,other_semaphore"`
	// The budget that has too little left, or that is too small for the cost.
	Budget string `json:"budget,omitempty"`
	// The tenant that has reached its cap, or whose own budget has too little left.
	Share string `json:"share,omitempty"`
	// The most permits that this tenant may hold.
	ShareMax int `json:"share_max,omitempty"`
}

// HeldBy is a lease that kept a request from its permits. The detail never names it, because the proxy and many
// programs show that text to their own callers.
type HeldBy struct {
	ID        string `json:"id"`        // The lease's public id.
	Holder    string `json:"holder"`    // The holder's name, which the holder chose.
	Principal string `json:"principal"` // The holder's user, which is the name of its token.
	AgeMS     int64  `json:"age_ms"`    // The milliseconds since the grant.
	// True if nobody works under the lease yet: it was granted to a poller, whose next call collects it.
	Uncollected bool `json:"uncollected,omitempty"`
}

// HistoryEntry is what a lease held of a semaphore, and when.
type HistoryEntry struct {
	// The lease's id.
	ID string `json:"id"`
	// The id that the queue listed for the request, if it differs from `id`. It is known until the leader changes.
	FirstID string `json:"first_id,omitempty"`
	// The lease's fencing token.
	Fence int64 `json:"fence"`
	// The numbers of the permits that the lease held, from 0.
	Slots []int `json:"slots"`
	// The names of those permits, if the semaphore has named slots.
	SlotNames []string `json:"slot_names,omitempty"`
	// The holder's name, as lists and logs show it.
	Holder string `json:"holder"`
	// The user who asked, which is the name of the request's token.
	Principal string `json:"principal"`
	// The network address from which the request came. It is empty for a guest, which is a signed token without
	// `operate`.
	Address string `json:"address"`
	// The tenant, if the semaphore has `share_by`.
	Share string `json:"share,omitempty"`
	// What the lease cost of each budget, after the correction by its release.
	Cost map[string]int64 `json:"cost,omitempty"`
	// How long the request waited for the grant, in milliseconds.
	WaitedMS int64 `json:"waited_ms"`
	// When the lease was granted.
	GrantedAt time.Time `json:"granted_at"`
	// When the lease ended. It is left out while the lease is held.
	EndedAt time.Time `json:"ended_at,omitzero" validate:"optional"`
	// How long the lease was held, or has been held so far, in milliseconds.
	HeldMS int64 `json:"held_ms"`
	// How the lease ended, or `held` if it has not. With `shrunk`, the holder gave these slots back and kept others.
	Outcome string `json:"outcome" enums:"held,released,expired,broken,deleted,shrunk"`
	// True if the holder was told to stop.
	Revoked bool `json:"revoked,omitempty"`
	// The reason that was given for revoking or breaking the lease. An expired lease has one if no poller collected it.
	Reason string `json:"reason,omitempty"`
}

// HistoryGap is a time for which a leader failed to store the leases that ended.
type HistoryGap struct {
	From time.Time `json:"from"` // When the period began.
	To   time.Time `json:"to"`   // When the period ended.
}
