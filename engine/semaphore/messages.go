package semaphore

import "time"

// Holder says, for people, who holds or waits.
type Holder struct {
	Name      string `json:"name,omitempty"`      // free text from the client
	Principal string `json:"principal,omitempty"` // who is authenticated
	Address   string `json:"address,omitempty"`   // of the client
	Via       string `json:"via,omitempty"`       // http, hold, channel

	// Realm is who chose the name Principal, if that user must not act for others. Keys and groups of different realms are apart.
	Realm string `json:"realm,omitempty"`
}

// owner is whom keys and groups belong to.
func (h *Holder) owner() string {
	if h.Realm == "" {
		return h.Principal
	}
	return h.Principal + "\n" + h.Realm
}

// Want is how many permits of one semaphore a request asks for, and how many it takes.
type Want struct {
	Semaphore string `json:"semaphore"`
	Permits   int    `json:"permits"`          // 1 to WeightMax, at most the limit
	Weight    int    `json:"weight,omitempty"` // what a policy made of Permits; 0: it weighs what it asks for

	Note PolicyNote `json:"note,omitzero"`
}

// PolicyNote tells how a policy came to a weight. It affects no decision, and a leader of format 4 drops it.
type PolicyNote struct {
	Reason string `json:"r,omitempty"` // the policy's own words; for operators only
	Fault  string `json:"f,omitempty"` // the kind of fault, if the policy gave no answer and the binding's OnFault let the request in
}

// Acquire asks for a lease.
type Acquire struct {
	// ID is of the lease that the request gets. The caller chooses it at random. Asking again with the same ID is the same
	// request: it finds its place in the queue, its lease, or how that ended.
	ID string `json:"id"`
	// Key is the client's own name for the request; "" if it gave none. Asking again with the same Key and Holder.Principal is
	// the same request, too, under a new ID: the newer call takes over from the older, which hears ErrSuperseded. So it is
	// until EndedKept after the lease was released or broken, or until the lease has expired.
	Key string `json:"key,omitempty"`
	// Call needs a Key. An attempt that was overtaken or cancelled hears ErrSuperseded, and changes nothing.
	Call Call `json:"call,omitzero"`
	// ExclusiveKey needs a Call. While a request with it waits or holds, other calls with it and the same Key hear ErrKeyInUse and
	// do not take over. Once the holder is Disconnected, that ends after TakeoverDelay. A call with it that takes over the lease of
	// another call gets a larger Fence. A leader of release 0.6 keeps the fence, and one of 0.5 ignores ExclusiveKey.
	ExclusiveKey bool `json:"exclusive_key,omitempty"`

	Wants   []Want        `json:"wants"`              // 1 to SemaphoresOfLease, each semaphore once; all or none are granted
	AllFree bool          `json:"all_free,omitempty"` // take whatever is free now, at least 1 and at most WeightMax; Wants has one semaphore, Permits 0, and Wait is 0
	Wait    time.Duration `json:"wait,omitempty"`     // how long it may stay in the queue; 0: a try, which never overtakes a waiter
	TTL     time.Duration `json:"ttl,omitempty"`      // 0: the shortest TTL of the definitions; Never; else TTLMin to the smallest TTLMax

	Priority int    `json:"priority,omitempty"` // -PriorityMax to PriorityMax: a head start of that many PriorityStep
	Limit    int    `json:"limit,omitempty"`    // creates the semaphores that there are not; 0: ErrUnknownSemaphore
	Holder   Holder `json:"holder,omitzero"`
	Keep     bool   `json:"keep,omitempty"` // a connection keeps the lease: Lease.Kept

	Create *Definition `json:"create,omitempty"` // the whole definition of the semaphores that Limit creates, without Limits; the defaults

	Attributes map[string]string `json:"attributes,omitempty"` // for the policy, and for ShareBy
	Cost       map[string]int64  `json:"cost,omitempty"`       // by budget, 0 to AmountMax; 1 of each that is not named. Names that no semaphore has are ignored
	Revocable  bool              `json:"revocable,omitempty"`  // the client stops and releases when it hears that its lease is revoked

	// NestedIn has the IDs of the leases that the caller keeps while it waits, separated by commas, or "none"; "": it does not say.
	// It affects no decision, and only helps to find deadlocks.
	NestedIn string `json:"nested_in,omitempty"`

	// Consume releases the lease with its grant. Granted then has no end, and nothing is told of one. Repeated with its Key within
	// EndedKept it is Replayed, and not charged. Format 4.
	Consume bool `json:"consume,omitempty"`

	// Supersede names a group, of which only the latest request counts: those of the same group, by the same principal and for the same
	// semaphores, which came before and still wait, hear ErrSuperseded. With SupersedeHolders their leases are revoked, or broken unless
	// Revocable, if this one joins the queue, nothing is paused, and budgets and MinHold allow it within its Wait.
	// It then waits until the revoked ones have ended, even beyond its Wait.
	Supersede        string `json:"supersede,omitempty"`
	SupersedeHolders bool   `json:"supersede_holders,omitempty"`

	// Arrival is when the request joined the queue, on the leader's clock, as a Waiting event or a refusal told it; 0: now. It gives a
	// request its place back that the leader does not know of, until PlaceValid after Told, when the client heard of it last, or
	// after the beginning of the leader.
	Arrival time.Duration `json:"arrival,omitempty"`
	Told    time.Duration `json:"told,omitempty"`
	// Weighed tells that the policy was asked: Weight, Cost, TTL and Priority are its word, and Policy is the version that said so.
	Weighed bool    `json:"weighed,omitempty"`
	Policy  Version `json:"policy,omitzero"`
}

// Version is a version of a policy.
type Version struct {
	Name   string `json:"name"`
	SHA256 string `json:"sha256"`

	Generation int64 `json:"g,omitempty"` // the policy's revision at that time; 0: unknown, or a pinned version
}

// Permits is what a lease has of one semaphore.
type Permits struct {
	Semaphore string `json:"semaphore"`
	Requested int    `json:"requested"`
	Weight    int    `json:"weight"`
	Slots     Slots  `json:"slots"`

	SlotNames []string         `json:"slot_names,omitempty"` // of Slots, in their order, if the semaphore names them
	Cost      map[string]int64 `json:"cost,omitempty"`       // what was charged, by budget; in Ended, as the release corrected it
	Share     string           `json:"share,omitempty"`      // with ShareBy: whose permits these are
	Note      PolicyNote       `json:"note,omitzero"`

	// Unpaid takes the place of Cost if the request was over a limit that is only observed. Only the leader knows it.
	Unpaid map[string]int64 `json:"-"`
}

// Lease is a grant.
type Lease struct {
	ID      string        `json:"id"`
	Permits []Permits     `json:"permits"`
	Fence   int64         `json:"fence"` // larger than that of every earlier grant of the cluster
	Holder  Holder        `json:"holder,omitzero"`
	TTL     time.Duration `json:"ttl"` // Never: until it is released
	Granted time.Duration `json:"granted"`
	End     time.Duration `json:"end"`             // on the leader's clock; Never
	Attach  int           `json:"attach"`          // grows with each Attach; see Ref
	Final   bool          `json:"final,omitempty"` // HoldMax is reached: it was not renewed, and ends at End
	Kept    bool          `json:"kept,omitempty"`  // a replica renews it as long as a connection lasts, and wants to hear of its end
	Policy  Version       `json:"policy,omitzero"`

	Waited       time.Duration `json:"waited,omitempty"`        // from the arrival of the request to the grant
	Revoked      bool          `json:"revoked,omitempty"`       // the holder is to stop and release; the lease is Final
	RevokeReason string        `json:"revoke_reason,omitempty"` // for people
	Replayed     bool          `json:"replayed,omitempty"`      // only in a grant: an earlier call with the same Key was granted this lease
	Report       *Report       `json:"report,omitempty"`        // only in a grant

	OverLimit bool `json:"over_limit,omitempty"` // a semaphore with ObserveOnly would have held the request back, and has charged it nothing
}

// Ref names a lease in a release or a renewal.
type Ref struct {
	ID string `json:"id"`
	// Attach is the number of the attachment that the caller acts for; if the lease was attached elsewhere since, nothing
	// changes and the answer is ErrMoved. 0: for whoever knows the lease string, whoever has attached it.
	Attach int `json:"attach,omitempty"`
	// Semaphore is what the caller believes the lease is of; ErrUnknownLease if it has no permits of it. "": not said.
	Semaphore string `json:"semaphore,omitempty"`
	Revocable bool   `json:"revocable,omitempty"` // for Attach: as in Acquire
	// MaxFence makes a lease with a larger fence ErrUnknownLease: the caller showed a signature of a replaced secret. 0: any fence.
	MaxFence int64 `json:"max_fence,omitempty"`
	Call     Call  `json:"call,omitzero"` // for Attach: as in Acquire
}

// Released tells what a release did.
type Released struct {
	ID     string `json:"id"`
	Weight int    `json:"weight"` // what is still held, of all semaphores
	Again  bool   `json:"again"`  // it had ended by a release before: this one changed nothing

	Cooling time.Duration `json:"cooling,omitempty"` // what is left of MinHold
	Report  *Report       `json:"report,omitempty"`  // only warnings
}

// Refusal says that a request was not granted in time, and how things stood. It is no error.
type Refusal struct {
	Semaphore  string        `json:"semaphore"` // the one that it waited for
	Limit      int           `json:"limit"`
	InUse      int           `json:"in_use"`
	Waiting    int           `json:"waiting"`
	Ahead      int           `json:"ahead"` // of the request
	Paused     bool          `json:"paused,omitempty"`
	Resting    time.Duration `json:"resting,omitempty"`   // nothing is granted for so long, see State.Rest
	Returning  bool          `json:"returning,omitempty"` // who waited before the leader changed comes first, see ReturnMax
	RetryAfter time.Duration `json:"retry_after"`         // when trying again may help; > 0
	Disabled   int           `json:"disabled,omitempty"`  // slots, held or not
	Cooling    int           `json:"cooling,omitempty"`   // permits that MinHold keeps
	Estimate   Estimate      `json:"estimate,omitzero"`   // of a request that came now
	Arrival    time.Duration `json:"arrival"`             // see Acquire.Arrival
	Obstacle   Obstacle      `json:"obstacle,omitzero"`
	Report     *Report       `json:"report,omitempty"`
}

// Event tells what became of a request or a lease. One of the pointers is set.
type Event struct {
	ID      string   // of the request, as its latest Acquire.ID has it; not with Ended and Revoked
	Waiting *Waiting // it is in the queue; again when at least a tenth of those ahead are gone, at most once a second
	Granted *Lease
	Refused *Refusal
	Failed  *Error // refused for another reason than that no permit was free
	Ended   *Ended
	Revoked *Lease

	// Prepaid is the number of an earlier State.Batch by which the cost of a granted consume was stored in advance. The event may be told
	// as soon as that batch is committed, and its lease has no Fence. With 0 the event waits for its own batch.
	Prepaid int64
}

// Ended tells of the end of a lease, or that it was attached elsewhere.
type Ended struct {
	Lease  *Lease // as it was. If it moved, attachments up to Lease.Attach have lost it
	Why    string // released, expired, broken, deleted, moved
	Reason string // of a break, for people
	Unused bool   // it was cancelled before its caller heard of the grant
}

// Waiting is a place in the queue.
type Waiting struct {
	Ahead    int           `json:"ahead"` // with ShareBy: of those whose permits are counted together
	Paused   bool          `json:"paused,omitempty"`
	Resting  time.Duration `json:"resting,omitempty"` // nothing is granted for so long, see State.Rest
	Arrival  time.Duration `json:"arrival"`
	Estimate Estimate      `json:"estimate,omitzero"`
	Obstacle Obstacle      `json:"obstacle,omitzero"`
}

// Values of Obstacle.Cause.
const (
	CausePermits    = "permits"    // too few are free
	CauseReserved   = "reserved"   // what is free is reserved for an older request for several semaphores
	CauseBudget     = "budget"     // a budget is short
	CauseBackoff    = "backoff"    // a holder asked for a backoff
	CauseShare      = "share"      // the request's share is at its cap
	CausePaused     = "paused"     // the semaphore is paused, or all its slots are disabled
	CauseRecovering = "recovering" // after a loss of data or a failover; see State.Rest and ReturnMax
	CauseRevoking   = "revoking"   // the holders that the request supersedes have not stopped yet
)

// Obstacle says why a request waits. Behind others in the queue, it is what the first one waits for.
type Obstacle struct {
	Cause     string        `json:"cause,omitempty"` // "" from a leader of an earlier release
	Semaphore string        `json:"semaphore,omitempty"`
	Budget    string        `json:"budget,omitempty"`    // with CauseBudget
	Share     string        `json:"share,omitempty"`     // with CauseShare, and with CauseBudget if that is the share's own
	ShareMax  int           `json:"share_max,omitempty"` // with CauseShare
	For       time.Duration `json:"for,omitempty"`       // with CauseBudget: about so long; CauseBackoff: so long; CauseRevoking: at most
	Lost      bool          `json:"lost,omitempty"`      // the budget is a quota that a loss of data has emptied
}
