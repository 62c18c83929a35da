package server

import (
	"fmt"
	"time"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
)

// The bodies and messages of REST, hold streams and the lease channel. make openapi writes the OpenAPI document and the channel's
// schema from their comments and tags.

// acquireRequest asks for permits. All fields may be left out.
type acquireRequest struct {
	// How many permits to take. The string `"all_free"` takes all that are free and never waits, but a semaphore with a policy refuses it. For
	// several semaphores, send an object such as `{"gpu":2,"licence":1}`.
	Permits permits   `json:"permits,omitzero" validate:"optional" swaggertype:"integer" minimum:"1" maximum:"10000" default:"1"`
	Wait    *duration `json:"wait,omitempty" swaggertype:"string" default:"10s" example:"25s"` // How long to wait in the queue, up to `10m`, or `24h` on a hold stream or the lease channel. With `0`, the request is granted or refused at once.
	// How long the lease lives without renewal, from `1s` to the semaphore's `ttl_max`. Default: the semaphore's `ttl`. With `0`, which needs the
	// scope `operate`, the lease never expires.
	TTL      *duration `json:"ttl,omitempty" swaggertype:"string" example:"1m"`
	Holder   string    `json:"holder,omitempty" maxLength:"128" example:"db7/nightly"`      // Your name in lists and logs. Default: your user and address.
	Priority int       `json:"priority,omitempty" minimum:"-100" maximum:"100" default:"0"` // A head start in the queue. Each point is worth 10 s. Your token may limit it.
	// The limit with which to create the semaphore if it does not exist. A different limit later fails with `limit_mismatch`. If an operator has
	// defined the semaphore, it is ignored.
	Limit            int               `json:"limit,omitempty" minimum:"1" maximum:"1000000"`
	Place            string            `json:"place,omitempty"`                                    // The `place` of an earlier refusal or `waiting` message. Within ten minutes, it gives you your position in the queue back.
	Key              string            `json:"key,omitempty" maxLength:"128"`                      // An idempotency key, which makes it safe to retry: a request with the same key continues the first one.
	Attributes       map[string]string `json:"attributes,omitempty"`                               // Up to 64 strings that name the tenant or that a policy reads, such as `{"tier":"gold"}`. In a form, write `attr.tier=gold`.
	Cost             costs             `json:"cost,omitempty" swaggertype:"object,integer"`        // What the work takes from each budget, such as `{"tokens":12000}`, or in a form `cost.tokens=12000`. Default: 1 of each budget. An unknown name is ignored with a warning.
	Supersede        string            `json:"supersede,omitempty" maxLength:"128" example:"main"` // A group name of your choice. The request replaces older waiters that have the same group name, user and semaphores.
	SupersedeHolders bool              `json:"supersede_holders,omitempty" default:"false"`        // Also revokes the leases of that group, or breaks them if their clients cannot be told to stop. Your request waits until they have ended, even if that takes longer than `wait`.
	deprecatedAcquire
}

// holdRequest asks for permits that are held as long as the connection is open.
type holdRequest struct {
	acquireRequest
	Grace duration `json:"grace,omitempty" swaggertype:"string" default:"0s" example:"30s"` // How long the lease is kept after the connection has closed, up to `10m`. It does not extend the lease beyond its TTL or `hold_max`.
}

// releaseRequest gives a lease back.
type releaseRequest struct {
	Lease   string   `json:"lease" validate:"required"`                            // The lease string, which is the field `lease` of the grant.
	Keep    int      `json:"keep,omitempty" minimum:"0" default:"0"`               // How many of the permits to keep.
	Used    costs    `json:"used,omitempty" swaggertype:"object,integer"`          // What the work really cost, such as `{"tokens":9000}`, or in a form `used.tokens=9000`. The difference is refunded or becomes debt.
	Backoff duration `json:"backoff,omitempty" swaggertype:"string" example:"20s"` // For how long the semaphore should grant nothing, for example because the service that you call is overloaded. Its `backoff_max` caps this.
}

// renewRequest makes a lease live longer.
type renewRequest struct {
	Lease string    `json:"lease" validate:"required"`                       // The lease string, which is the field `lease` of the grant.
	TTL   *duration `json:"ttl,omitempty" swaggertype:"string" example:"1m"` // A new TTL for the lease, counted from now. Default: the TTL that the lease has.
}

// lease is a grant, as its holder sees it. A lease that lives until it is released has no times.
type lease struct {
	Lease        string         `json:"lease" example:"7q3m2k9d.k3v9…"` // The lease string. Keep it secret, because whoever has it can renew, release or take over the lease.
	ID           string         `json:"id" example:"7q3m2k9d"`          // The public name of the lease, as lists and logs show it.
	Permits      []leasePermits `json:"permits"`                        // One item for each semaphore. Find an item by its `semaphore`, not by its position.
	Fence        int64          `json:"fence"`                          // A number that is larger than that of every earlier grant. With it, your database can refuse the writes of a former holder.
	Holder       string         `json:"holder"`                         // The holder's name, as lists and logs show it.
	TTLMS        int64          `json:"ttl_ms,omitempty"`               // The TTL in milliseconds. A lease that never expires has no `ttl_ms`, `validity_ms` or `renew_after_ms`.
	ValidityMS   int64          `json:"validity_ms,omitempty"`          // For how many milliseconds you may work without renewing, counted from when the server sent the answer. It is a little shorter than the TTL.
	RenewAfterMS int64          `json:"renew_after_ms,omitempty"`       // After how many milliseconds you should renew, which is a third of the TTL.
	ClockMS      int64          `json:"clock_ms"`                       // The leader's clock when this was sent, in milliseconds. Client libraries compare it with the clock in a `pong`.
	OverLimit    bool           `json:"over_limit,omitempty"`           // True if a semaphore that only observes would have held the request back.
	report
	deprecatedLease
}

// leasePermits are the permits of one semaphore in a lease.
type leasePermits struct {
	Semaphore string `json:"semaphore"` // The semaphore's name.
	Requested int    `json:"requested"` // How many permits the request asked for.
	Weight    int    `json:"weight"`    // How many permits the lease holds. It differs from `requested` only if a policy changed it.
	Slots     []int  `json:"slots"`     // The numbers of the permits, from 0.

	SlotNames []string         `json:"slot_names,omitempty"` // The names of those permits, in the same order, if the semaphore has named slots.
	Cost      map[string]int64 `json:"cost,omitempty"`       // What was charged to each budget.

	PolicyFault  string `json:"policy_fault,omitempty" example:"timeout"` // How the semaphore's policy failed, if the permits were granted in spite of a failure.
	PolicyReason string `json:"policy_reason,omitempty"`                  // The reason that the policy gave. Only lists of leases have it, and only for a token with the scope `operate`.
}

func leaseOf(l *engine.Lease) lease {
	told := lease{
		Lease: l.Secret, ID: l.ID, Permits: permitsOf(l.Permits), Fence: l.Fence, Holder: l.Holder.Name, ClockMS: l.Clock.Milliseconds(),
		OverLimit: l.OverLimit, report: reportOf(l.Report), deprecatedLease: deprecatedLeaseOf(l),
	}
	if l.TTL != engine.Never {
		told.TTLMS = l.TTL.Milliseconds()
		told.ValidityMS = l.Validity.Milliseconds()
		told.RenewAfterMS = l.RenewAfter.Milliseconds()
	}
	return told
}

func permitsOf(list []engine.Permits) []leasePermits {
	told := make([]leasePermits, len(list))
	for i, p := range list {
		slots := make([]int, 0, p.Weight)
		for slot := range p.Slots.All() {
			slots = append(slots, slot)
		}
		told[i] = leasePermits{Semaphore: p.Semaphore, Requested: p.Requested, Weight: p.Weight, Slots: slots, SlotNames: p.SlotNames, Cost: p.Cost}
		told[i].PolicyFault = p.Note.Fault
	}
	return told
}

// released is the result of a release.
type released struct {
	ID       string   `json:"id"`                          // The lease's id.
	State    string   `json:"state" enums:"released,held"` // It is `held` if you kept some permits, and otherwise `released`.
	Weight   int      `json:"weight"`                      // How many permits you still hold.
	Warnings []string `json:"warnings,omitempty"`          // Sentences about the parts of `used` and `backoff` that were ignored.
	deprecatedReleased
}

func releasedOf(r engine.Released) released {
	if r.Weight > 0 {
		return released{ID: r.ID, State: "held", Weight: r.Weight, deprecatedReleased: deprecatedReleased{r.Cooling.Milliseconds()}}
	}
	return released{ID: r.ID, State: "released", Warnings: reportOf(r.Report).Warnings, deprecatedReleased: deprecatedReleased{r.Cooling.Milliseconds()}}
}

// Messages that clients send over the lease channel. Each has a type and a ref of up to 64 characters, which its answers repeat.
type (
	head struct {
		Type string `json:"type" validate:"required"`               // The type of the message.
		Ref  string `json:"ref" validate:"required" maxLength:"64"` // A text of your choice, which the answers to this message repeat.
	}
	acquireMessage struct {
		head
		Semaphore string `json:"semaphore,omitempty"`                 // The semaphore's name. Leave it out if `permits` names several semaphores.
		NestedIn  string `json:"nested_in,omitempty" maxLength:"512"` // The ids of the leases that you keep while you wait, separated by commas, or `none`. They are used only to find deadlocks.
		holdRequest
		attempt
		ExclusiveKey bool `json:"exclusive_key,omitempty"` // If true, other calls with this key and `exclusive_key` get `key_in_use` while this call is connected. It needs `key` and `call`.
	}
	attachMessage struct {
		head
		Semaphore string   `json:"semaphore,omitempty"`                               // The name of the lease's semaphore. You can leave it out.
		Lease     string   `json:"lease" validate:"required"`                         // The lease string, which is the field `lease` of the grant.
		Grace     duration `json:"grace,omitempty" swaggertype:"string" default:"0s"` // How long the lease is kept after the connection has closed, up to `10m`.
		attempt
	}
	releaseMessage struct {
		head
		releaseRequest
		Call string `json:"call,omitempty" maxLength:"64"` // The id of your call with `exclusive_key`. If another call has taken the lease over, the release is refused with `lease_moved`.
	}
	renewMessage struct {
		head
		renewRequest
	}
	cancelMessage struct {
		head
		Of   string `json:"of" validate:"required"`        // The `ref` of the `acquire` or `attach` to withdraw.
		Call string `json:"call,omitempty" maxLength:"64"` // The id of a call. What that call has asked for over other connections is withdrawn too.
		Key  string `json:"key,omitempty" maxLength:"128"` // The key of that call, unless it is the same as `call`.
	}
	watchMessage struct { // also unwatch
		head
		Topic string `json:"topic" validate:"required" example:"semaphore:db"` // The topic: `semaphores`, `semaphore:NAME`, `nodes`, `policies` or `events`.
	}
)

// Messages that the server sends. Ref is that of the request that they answer.
type (
	plainMessage struct { // alive
		Type string `json:"type"` // The type of the message.
	}
	welcomeMessage struct {
		Type      string   `json:"type"`      // The type of the message.
		Version   string   `json:"version"`   // The server's release.
		Principal string   `json:"principal"` // Your user, which is the name of your token.
		Scopes    []string `json:"scopes"`    // What your token may do.
		AliveMS   int64    `json:"alive_ms"`  // If the server is silent for more milliseconds than this, the connection is broken.
		Features  []string `json:"features"`  // Which of `revoke`, `budgets`, `consume`, `calls`, `exclusive_key`, `nested_in` and `release_call` the server supports.
		deprecatedWelcome
	}
	waitingMessage struct {
		Type       string `json:"type"`                  // The type of the message.
		Ref        string `json:"ref,omitempty"`         // The `ref` of the message that this one answers.
		Ahead      int    `json:"ahead"`                 // How many requests are ahead of yours. With `share_by`, only those of your tenant count.
		AheadTotal *int   `json:"ahead_total,omitempty"` // How many earlier requests of all tenants wait. It is missing while the leader runs a release before 0.8.
		Place      string `json:"place,omitempty"`       // Send this value if you have to ask again, to get your position back even after a restart of the server.
		Paused     bool   `json:"paused,omitempty"`      // True if nothing is granted until an operator resumes the semaphore.
		RestingMS  int64  `json:"resting_ms,omitempty"`  // For how many more milliseconds nothing is granted, because the nodes have lost data. Renewals and releases work meanwhile.
		estimate
		obstacle
		Detail     string `json:"detail,omitempty"`      // Why you wait, as a sentence for people.
		RevokingMS int64  `json:"revoking_ms,omitempty"` // How many milliseconds the holders that you supersede may take to stop. Your wait is extended by that time.
	}
	grantedMessage struct {
		Type string `json:"type"`          // The type of the message.
		Ref  string `json:"ref,omitempty"` // The `ref` of the message that this one answers.
		lease
	}
	refusedMessage struct {
		Type string `json:"type"`          // The type of the message.
		Ref  string `json:"ref,omitempty"` // The `ref` of the message that this one answers.
		*problem
	}
	releasedMessage struct {
		Type string `json:"type"` // The type of the message.
		Ref  string `json:"ref"`  // The `ref` of the message that this one answers.
		released
	}
	renewedMessage struct { // also for expiring: this was the last renewal, since hold_max is reached
		Type       string `json:"type"`          // The type of the message.
		Ref        string `json:"ref,omitempty"` // The `ref` of your `renew`. The server's own renewals have none.
		ID         string `json:"id"`            // The lease's id.
		ValidityMS int64  `json:"validity_ms"`   // For how many more milliseconds you may work, counted from when the server sent the message.
		ClockMS    int64  `json:"clock_ms"`      // The leader's clock when this was sent, in milliseconds. Client libraries compare it with the clock in a `pong`.
		deprecatedRenewed
	}
	lostMessage struct {
		Type   string `json:"type"`                                                 // The type of the message.
		ID     string `json:"id"`                                                   // The lease's id.
		Reason string `json:"reason" enums:"expired,released,broken,moved,deleted"` // How the lease ended. With `moved`, another connection has taken it over.
		Detail string `json:"detail,omitempty"`                                     // The reason that the operator gave, if there is one.
		deprecatedLost
	}
	cancelledMessage struct {
		Type string `json:"type"` // The type of the message.
		Ref  string `json:"ref"`  // The `ref` of the message that this one answers.
		Of   string `json:"of"`   // The `ref` of the request that was withdrawn.
		deprecatedCancelled
	}
	pongMessage struct {
		Type    string `json:"type"`               // The type of the message.
		Ref     string `json:"ref"`                // The `ref` of the message that this one answers.
		ClockMS int64  `json:"clock_ms,omitempty"` // The leader's clock, in milliseconds. It is left out while there is no leader.
	}
	drainingMessage struct {
		Type             string `json:"type"`               // The type of the message.
		ReconnectAfterMS int64  `json:"reconnect_after_ms"` // The server is shutting down. Connect again after this many milliseconds.
	}
	unwatchedMessage struct {
		Type  string `json:"type"`  // The type of the message.
		Ref   string `json:"ref"`   // The `ref` of the message that this one answers.
		Topic string `json:"topic"` // The topic that you no longer watch.
	}
)

// stateMessage has the state of a watched topic, and later its changes. The items are the same as over REST.
type stateMessage struct {
	Type  string `json:"type"`  // The type of the message.
	Ref   string `json:"ref"`   // The `ref` of the message that this one answers.
	Topic string `json:"topic"` // The topic that you watch.
	Full  bool   `json:"full"`  // True if the message has all items. Otherwise it has only those that changed.

	Semaphores []semaphore       `json:"semaphores,omitempty"` // The semaphores, for the topics `semaphores` and `semaphore:NAME`.
	Leases     []leaseInfo       `json:"leases,omitempty"`     // The leases, for the topic `semaphore:NAME`.
	Waiters    []waiterInfo      `json:"waiters,omitempty"`    // The waiting requests, for the topic `semaphore:NAME`.
	Policies   []policies.Policy `json:"policies,omitempty"`   // The policies, for the topic `policies`.
	Nodes      *nodes            `json:"nodes,omitempty"`      // The leader and the nodes, for the topic `nodes`.
	Events     []event           `json:"events,omitempty"`     // The events, for the topic `events`.
	Gone       []string          `json:"gone,omitempty"`       // The names of semaphores and policies, and the ids of leases and waiters, that have left the topic.
	deprecatedState
}

// errorMessage answers a message that is not valid. Nothing else changes: the connection and its leases stay.
type errorMessage struct {
	Type   string `json:"type"`            // The type of the message.
	Ref    string `json:"ref,omitempty"`   // The `ref` of the message that this one answers.
	Kind   string `json:"kind"`            // The kind of error, which programs can test.
	Detail string `json:"detail"`          // What is wrong with your message, for people.
	Field  string `json:"field,omitempty"` // The field that is wrong.
}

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

// definition is what operators can set. A field that is left out gets its default in a PUT, and is not changed by a PATCH.
type definition struct {
	Limit       amount   `json:"limit" swaggertype:"integer" validate:"optional" minimum:"1" maximum:"1000000"` // The number of permits. It is required unless you set `slots` or `budgets`. A PATCH can also change it by an amount, such as `"+5"`.
	TTL         lifetime `json:"ttl" swaggertype:"string" default:"30s"`                                        // How long a lease lasts without a renewal, if the request names no TTL. It goes from `1s` to `ttl_max`.
	TTLMax      lifetime `json:"ttl_max" swaggertype:"string" default:"1h"`                                     // The longest TTL that a request may ask for, up to `7d`.
	MaxWaiters  amount   `json:"max_waiters" swaggertype:"integer" default:"100000"`                            // When this many requests wait, further requests are refused at once.
	MinHold     duration `json:"min_hold" swaggertype:"string" default:"0s"`                                    // The shortest time between two grants of the same permit, up to `24h`.
	HoldMax     duration `json:"hold_max" swaggertype:"string" default:"0s"`                                    // A lease older than this is no longer renewed, so it ends when its TTL runs out. With `0s`, renewals never stop.
	ExpiresIn   duration `json:"expires_in" swaggertype:"string" default:"0s"`                                  // The semaphore is deleted when nobody has used it for this long. With `0s`, a declared semaphore is never deleted.
	ShareBy     string   `json:"share_by" example:"tenant"`                                                     // The attribute that names a request's tenant, or `user` for the name of the caller's token. A free permit goes to the tenant that holds the fewest.
	ShareMax    int      `json:"share_max" minimum:"0" default:"0"`                                             // The most permits that one tenant may hold, or 0 for no cap.
	Paused      bool     `json:"paused" default:"false"`                                                        // While this is true, nothing is granted. Leases and waiting requests stay.
	ObserveOnly bool     `json:"observe_only,omitempty" default:"false"`                                        // While this is true, a request that the limit, a budget or a cap would hold back is granted, and marked with `over_limit`.
	Policy      *binding `json:"policy,omitempty"`                                                              // The policy that decides on each request.
	Shadow      *binding `json:"shadow,omitempty"`                                                              // A second policy whose answers are only compared and recorded, for testing.
	Description string   `json:"description" maxLength:"1000"`                                                  // A note for people.
	PauseReason string   `json:"pause_reason,omitempty" maxLength:"200"`                                        // Why you pause the semaphore. Send it together with `paused`. Answers have the reason in `pause`.
	limits
	deprecatedDefinition
} //	@Description	The settings of a semaphore or template. A setting that you leave out gets its default in a PUT, and is not changed by a PATCH.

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

// binding ties a semaphore to a policy.
type binding struct {
	Name      string   `json:"name" validate:"required"`                                    // The policy's name.
	Version   string   `json:"version,omitempty"`                                           // Pins the binding to a version: the SHA-256 of its module, or the first 8 digits. Default: the active version.
	Config    string   `json:"config,omitempty" maxLength:"16384"`                          // A text that the policy reads.
	OnFault   string   `json:"on_fault,omitempty" enums:"deny,allow_requested,unavailable"` // When the policy fails, the request gets 500 (`deny`), goes on without the policy (`allow_requested`), or gets 503 (`unavailable`). Default: `deny`.
	Timeout   duration `json:"timeout,omitempty" swaggertype:"string" default:"50ms"`       // How long the policy may take for one request, from `20ms` to `500ms`.
	Isolation string   `json:"isolation,omitempty" enums:"pooled,fresh"`                    // With `pooled`, one instance of the module serves many requests. With `fresh`, each request gets a new instance. Default: `pooled`.
	deprecatedBinding
}

// leaseInfo is a lease, as lists show it.
type leaseInfo struct {
	ID        string         `json:"id"`                            // The public name of the lease. It is not the lease string, so you cannot renew or release with it.
	Permits   []leasePermits `json:"permits"`                       // One item for each semaphore.
	Fence     int64          `json:"fence"`                         // The lease's fencing token, which is larger than that of every earlier grant.
	Holder    string         `json:"holder"`                        // The holder's name, as lists and logs show it.
	Principal string         `json:"principal"`                     // The user who asked, which is the name of the request's token.
	Address   string         `json:"address"`                       // The network address from which the request came.
	Via       string         `json:"via" enums:"http,hold,channel"` // Whether the request came over plain REST (`http`), a hold stream or the lease channel.
	GrantedAt time.Time      `json:"granted_at"`                    // When the lease was granted.
	AgeMS     int64          `json:"age_ms"`                        // The milliseconds since the grant.
	EndsInMS  *int64         `json:"ends_in_ms,omitempty"`          // The milliseconds until the lease ends, unless it is renewed. It is left out if the lease never expires.
	Cooling   bool           `json:"cooling,omitempty"`             // True if the lease was released, but the semaphore's `min_hold` is not over.
	Kept      bool           `json:"kept,omitempty"`                // True if an open connection keeps the lease alive.
	Revoked   bool           `json:"revoked,omitempty"`             // True if the holder was told to stop. The lease is no longer renewed.
	Share     string         `json:"share,omitempty"`               // The tenant, if the semaphore has `share_by`.
	OverLimit bool           `json:"over_limit,omitempty"`          // True if a semaphore that only observes would have held the request back.
	deprecatedLeaseInfo
}

// waiterInfo is a request in line, as lists show it.
type waiterInfo struct {
	ID        string           `json:"id"`                            // The request's id, which its lease will have too.
	Ahead     int              `json:"ahead"`                         // How many requests are before this one in the list, which counts those of all tenants.
	Permits   map[string]int   `json:"permits"`                       // How many permits the request asks for, for each semaphore.
	Holder    string           `json:"holder"`                        // The holder's name, as lists and logs show it.
	Principal string           `json:"principal"`                     // The user who asked, which is the name of the request's token.
	Address   string           `json:"address"`                       // The network address from which the request came.
	Via       string           `json:"via" enums:"http,hold,channel"` // Whether the request came over plain REST (`http`), a hold stream or the lease channel.
	Priority  int              `json:"priority"`                      // The request's priority.
	WaitedMS  int64            `json:"waited_ms"`                     // How long the request has waited, in milliseconds.
	Away      bool             `json:"away,omitempty"`                // True if the client has left. Its place is kept for a while, in case it asks again.
	Share     string           `json:"share,omitempty"`               // The tenant, if the semaphore has `share_by`.
	Cost      map[string]int64 `json:"cost,omitempty"`                // What the request will take from each budget.
	BlockedAt string           `json:"blocked_at,omitempty"`          // The semaphore that keeps the request waiting, if your token may read it.
	deprecatedWaiter
}

// list is a page of items. Next is the parameter after for the next page; null on the last one.
type list[T any] struct {
	Items []T     `json:"items"`                        // The items on this page.
	Next  *string `json:"next" extensions:"x-nullable"` // Pass this value as `after` to get the next page. It is null on the last page.

	Warnings []string `json:"warnings,omitempty"` // Sentences about the parameters that were ignored because the list does not know them.
}

// estimate says how long a request may have to wait, if leases are held as long as lately. It is left out until some have ended.
type estimate struct {
	ExpectedMS int64 `json:"expected_ms,omitempty"` // An estimate of the wait, in milliseconds. It is left out until the leader has seen some leases end.
	MostMS     int64 `json:"most_ms,omitempty"`     // An estimate of the milliseconds within which nine in ten such waits end.
}

func estimateOf(e engine.Estimate) estimate {
	return estimate{e.Expected.Milliseconds(), e.Most.Milliseconds()}
}

func waitingOf(ref string, w *engine.Waiting) waitingMessage {
	m := waitingMessage{
		Type: "waiting", Ref: ref, Ahead: w.Ahead, AheadTotal: w.AheadTotal, Place: w.Place, Paused: w.Paused, RestingMS: w.Resting.Milliseconds(),
		estimate: estimateOf(w.Estimate), obstacle: obstacleOf(w.Obstacle), Detail: explainObstacle(w.Obstacle),
	}
	if m.Cause == rules.CauseRevoking {
		m.RevokingMS = w.Obstacle.For.Milliseconds()
	}
	return m
}

func renewedOf(kind, ref, id string, l *engine.Lease) renewedMessage {
	return renewedMessage{Type: kind, Ref: ref, ID: id, ValidityMS: l.Validity.Milliseconds(), ClockMS: l.Clock.Milliseconds()}.withDeprecated()
}

// message returns the message about an event of the engine, for hold streams and the lease channel. id is that of the lease.
func (s *Server) message(e *engine.Event, ref, id string) any {
	switch {
	case e.Waiting != nil:
		return waitingOf(ref, e.Waiting)
	case e.Granted != nil:
		return grantedMessage{"granted", ref, leaseOf(e.Granted)}
	case e.Revoked != nil:
		return revokedMessage{"revoked", id, e.Revoked.RevokeReason, e.Revoked.Validity.Milliseconds(), e.Revoked.Clock.Milliseconds()}
	case e.Renewed != nil && e.Renewed.Final:
		return renewedOf("expiring", "", id, e.Renewed)
	case e.Renewed != nil:
		return renewedOf("renewed", "", id, e.Renewed)
	case e.Refused != nil:
		return refusedMessage{"refused", ref, noPermit(e.Refused)}
	case e.Failed != nil:
		return s.refusal(ref, e.Failed)
	}
	return lostMessage{"lost", id, e.Lost, e.Reason, deprecatedLost{e.Semaphore}}
}

// refusal returns the message about an error: error answers an invalid message, refused a request that failed.
func (s *Server) refusal(ref string, err error) any {
	p := s.problemOf(err)
	if p.Kind == kindInternal {
		s.log.Error("request failed", "error", p.cause)
	}
	if p.Kind == kindBadRequest {
		return errorMessage{"error", ref, p.Kind, p.Detail, p.Field}
	}
	return refusedMessage{"refused", ref, p}.withDeprecatedLimit()
}

// line is like message, but for scripts: one word and its value.
func (s *Server) line(e *engine.Event) string {
	switch {
	case e.Waiting != nil:
		return fmt.Sprintf("waiting %d\n", e.Waiting.Ahead)
	case e.Granted != nil:
		return fmt.Sprintf("granted %s\n", e.Granted.Secret)
	case e.Revoked != nil:
		return fmt.Sprintf("revoked %d\n", e.Revoked.Validity.Milliseconds())
	case e.Renewed != nil && e.Renewed.Final:
		return fmt.Sprintf("expiring %d\n", e.Renewed.Validity.Milliseconds())
	case e.Renewed != nil:
		return fmt.Sprintf("renewed %d\n", e.Renewed.Validity.Milliseconds())
	case e.Refused != nil:
		return fmt.Sprintf("refused %v\n", noPermit(e.Refused))
	case e.Failed != nil:
		return fmt.Sprintf("refused %v\n", s.problemOf(e.Failed))
	}
	return fmt.Sprintf("lost %s\n", e.Lost)
}
