package policies

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies/wasm"
)

// Limits of policies.
const (
	ModuleMax    = wasm.SizeMax // bytes
	PoliciesMax  = 256
	VersionsKept = 5                      // of a policy, to go back to; besides, those that bindings name
	ModulesMax   = 64 << 20               // bytes of all modules that are stored: a new leader reads them first of all
	TimeoutMin   = 20 * time.Millisecond  // of an evaluation; with less, a busy machine would stop healthy modules
	TimeoutMax   = 500 * time.Millisecond // of an evaluation
)

// Kinds of errors besides those of package semaphore, of which invalid and rev_mismatch are used here. Returned errors have a Detail.
var (
	ErrUnknown        = &engine.Error{Kind: "unknown_policy"}         // 404
	ErrUnknownVersion = &engine.Error{Kind: "unknown_policy_version"} // 404
	ErrInUse          = &engine.Error{Kind: "policy_in_use"}          // 409: semaphores are bound to it
	ErrTooMany        = &engine.Error{Kind: "too_many_policies"}      // 409: there are PoliciesMax, or their modules have ModulesMax
	ErrDenied         = &engine.Error{Kind: "denied_by_policy"}       // 403; Reason is the policy's
	ErrFailed         = &engine.Error{Kind: "policy_failed"}          // 500: the module gave no answer
	ErrUnavailable    = &engine.Error{Kind: "policy_unavailable"}     // 503: trying again may help
	ErrBusy           = &engine.Error{Kind: "machine_busy"}           // 503: too busy to compile a module in time
)

// Values of engine.Binding.OnFault: what happens to a request whose policy gives no answer.
const (
	OnFaultDeny        = "deny"            // policy_failed, or policy_unavailable if waiting may help; the default
	OnFaultAllow       = "allow_requested" // it weighs as many permits as it asks for
	OnFaultUnavailable = "unavailable"     // policy_unavailable
)

// Values of engine.Binding.Isolation: whether requests share an instance, and with it the memory of the module.
const (
	IsolationPooled = "pooled" // an instance serves many requests; the default
	IsolationFresh  = "fresh"  // each request has its own instance
)

// Policy is a policy, for people.
type Policy struct {
	Name     string    `json:"name"`              // The policy's name.
	Rev      int64     `json:"rev"`               // The revision, which is also the `ETag`. It grows with each change of any policy.
	Versions []Version `json:"versions"`          // The stored versions. The first is the active one, which applies unless a binding names another.
	UsedBy   []Use     `json:"used_by"`           // The semaphores and templates that are bound to the policy.
	State    string    `json:"state"`             // The state of the active version: `ready`, `loading`, `failed`, or `idle` if nobody has needed it yet.
	Reason   string    `json:"reason,omitempty"`  // Why the module could not be loaded, if the state is `failed`.
	Builtin  *Builtin  `json:"builtin,omitempty"` // A summary and an example, if the policy comes with permitd.

	Calls       map[string]uint64 `json:"calls"`       // The number of calls since the leader started, for each decision: `allow`, `deny`, `none` and `fault`.
	Seconds     float64           `json:"seconds"`     // How long all these calls took together, in seconds.
	Failures    map[string]uint64 `json:"failures"`    // The number of calls that failed, for each kind of fault.
	Differs     map[string]uint64 `json:"differs"`     // How often the policy, as a shadow, would have decided otherwise, for each kind of difference. Only the versions and configurations that are bound now count.
	Differences []Difference      `json:"differences"` // The last 20 requests on which the policy differed as a shadow, the newest last.

	Results []Result `json:"results,omitempty"` // Separate counts for each version and configuration that is bound now, once where it is enforced and once where it is a shadow.

	Comparisons []Comparison `json:"comparisons,omitempty"` // One item for each semaphore and template that has the policy as its shadow.

	PreviousSHA256 string `json:"previous_sha256,omitempty"` // The version that was active before, only in the answer to an upload or an activation. It is left out for a new policy and for an inactive upload.

	bound map[variant]bool // Differs and Differences count only these variants.
}

// Result counts what one version of a policy has decided with one configuration, on this leader: either as a shadow or enforced.
type Result struct {
	SHA256     string            `json:"sha256"`     // The version that was counted, as the SHA-256 of its module.
	Semaphores []string          `json:"semaphores"` // The semaphores, and the patterns of templates, that are bound to this version and configuration.
	Calls      map[string]uint64 `json:"calls"`      // The number of calls under this leader, for each decision.
	Differs    map[string]uint64 `json:"differs"`    // How often it would have decided otherwise as a shadow, for each kind of difference.

	Shadow bool `json:"shadow,omitempty"` // True if these bindings are shadows.

	Seconds  float64           `json:"seconds,omitempty"`  // How long these calls took together, in seconds.
	Failures map[string]uint64 `json:"failures,omitempty"` // The number of these calls that failed, for each kind of fault.
}

// Version is a module that was uploaded as a policy.
type Version struct {
	Report
	At time.Time `json:"at"`           // When the version was uploaded.
	By string    `json:"by,omitempty"` // The user who uploaded it.
}

// Use is a semaphore or a template that is bound to a policy.
type Use struct {
	Semaphore string `json:"semaphore"`          // The semaphore's name, or the template's pattern.
	Version   string `json:"version,omitempty"`  // The version to which the binding is pinned. It is left out if the binding follows the active version.
	Shadow    bool   `json:"shadow,omitempty"`   // True if the policy is bound as a shadow, so that its answers have no effect.
	Template  bool   `json:"template,omitempty"` // True if `semaphore` is the pattern of a template.
}

// Question is all that a policy sees of a request: one from the decision log, or one invented to try the policy.
// Zero fields take the default that their comment names.
type Question struct {
	Version    string            `json:"version,omitempty"`    // The version of the policy to ask, as the SHA-256 of its module. Default: the active version.
	Config     string            `json:"config,omitempty"`     // The configuration that the policy reads, up to 16 KiB. Default: empty.
	Semaphore  string            `json:"semaphore,omitempty"`  // The semaphore's name, which the policy reads as `permitd.semaphore`.
	Client     string            `json:"client,omitempty"`     // The user who asks, which the policy reads as `permitd.client`. Over REST, the default is your own name.
	Holder     string            `json:"holder,omitempty"`     // The holder's name, which the policy reads as `permitd.holder`.
	Requested  int               `json:"requested,omitempty"`  // How many permits the request asks for. Default: 1.
	Limit      int               `json:"limit,omitempty"`      // The semaphore's limit. Default: 100.
	Available  *int              `json:"available,omitempty"`  // How many permits are free. Default: the limit.
	Waiting    int               `json:"waiting,omitempty"`    // How many requests wait. Default: 0.
	Attributes map[string]string `json:"attributes,omitempty"` // The request's attributes, such as `{"tier":"gold"}`.
	Cost       map[string]int64  `json:"cost,omitempty"`       // The request's cost for each budget. Default: 1 of each.

	RequestID string    `json:"request_id,omitempty"`              // The id of the request and its lease, which the policy reads as `permitd.request_id`.
	Time      time.Time `json:"time,omitzero" validate:"optional"` // The time that the policy gets from `now_ms`. Default: now.
	TTLMaxMS  int64     `json:"ttl_max_ms,omitempty"`              // The longest TTL that the policy may set, in milliseconds. Default: one hour.

	ObserveOnly bool `json:"observe_only,omitempty"` // True if the semaphore only observes, and so accepts a weight above its limit. The policy is not told.
}

// Answer is what a policy decides about a request.
type Answer struct {
	Decision   string           `json:"decision"`           // The policy said `allow` or `deny`, had no opinion (`none`), or failed (`fault`). With `none`, the request takes the permits that it asked for.
	Weight     int64            `json:"weight,omitempty"`   // How many permits the request takes, which may be more than the limit. It is left out if the request is denied.
	Reason     string           `json:"reason,omitempty"`   // The policy's explanation, for people.
	Priority   *int             `json:"priority,omitempty"` // The priority that replaces the request's own, if the policy set one.
	TTLMS      int64            `json:"ttl_ms,omitempty"`   // The TTL that replaces the request's own, in milliseconds, if the policy set one.
	Cost       map[string]int64 `json:"cost,omitempty"`     // The costs that replace the request's own, for each budget that the policy set.
	Fault      *Fault           `json:"fault,omitempty"`
	Logs       []LogLine        `json:"logs,omitempty"`        // The lines that the policy logged during the call.
	Warnings   []string         `json:"warnings,omitempty"`    // What is probably a mistake in the configuration of a built-in policy.
	EvaluateNS int64            `json:"evaluate_ns,omitempty"` // How long the policy ran, in nanoseconds.
	Refused    string           `json:"refused,omitempty"`     // Why the server refuses a request that the policy allowed, as `KIND: DETAIL`. For example, the weight is above the limit.
} //	@Description	What a policy answered for one request.

// Decisions of a policy.
const (
	Allowed   = "allow"
	Denied    = "deny"
	NoOpinion = "none"  // the request weighs as many permits as it asks for
	Failed    = "fault" // the policy gave no answer
)

// String is the answer in a line.
func (a Answer) String() string {
	if a.Fault != nil {
		return a.Fault.Error()
	}
	text := fmt.Sprintf("%s %d", a.Decision, a.Weight)
	if a.Priority != nil {
		text += fmt.Sprintf(" priority %d", *a.Priority)
	}
	if a.TTLMS > 0 {
		text += " ttl " + (time.Duration(a.TTLMS) * time.Millisecond).String()
	}
	for _, budget := range slices.Sorted(maps.Keys(a.Cost)) {
		text += fmt.Sprintf(" cost %s=%d", budget, a.Cost[budget])
	}
	if a.Reason != "" {
		text += ": " + a.Reason
	}
	return text
}

// LogLine is a line that a module logged, with the level that it chose. Standard output has level 1, standard error 3.
type LogLine struct {
	Level int32  `json:"level"` // The level that the policy chose. Its standard output has level 1, and its standard error level 3.
	Text  string `json:"text"`  // The text of the line.
}

// Fault says why a policy gave no answer. Detail is for the author of the module.
type Fault struct {
	Kind   string `json:"kind"`             // How the policy failed: `bad_pointer`, `bad_call`, `trap`, `exit`, `timeout`, `bad_result`, `overloaded`, `breaker_open` or `not_loaded`.
	Detail string `json:"detail,omitempty"` // What happened, for the policy's author.
} //	@Description	Why a policy gave no answer.

// Kinds of faults. The first six are the module's. Five timeouts in ten seconds open the breaker of the semaphore and user that caused them.
const (
	FaultBadPointer  = "bad_pointer"  // a pointer or length outside of its memory
	FaultBadCall     = "bad_call"     // an import that may not be called at that time
	FaultTrap        = "trap"         // an instruction that failed, or env.abort
	FaultExit        = "exit"         // the module ended itself
	FaultTimeout     = "timeout"      // no answer in time
	FaultBadResult   = "bad_result"   // an invalid answer
	FaultOverloaded  = "overloaded"   // no instance was free in time
	FaultBreakerOpen = "breaker_open" // it timed out too often lately for this semaphore and user, and was not asked
	FaultNotLoaded   = "not_loaded"   // there is no such policy or version, or it could not be loaded in time
)

// FaultKinds lists every value of Fault.Kind.
var FaultKinds = []string{
	FaultBadPointer, FaultBadCall, FaultTrap, FaultExit, FaultTimeout, FaultBadResult, FaultOverloaded, FaultBreakerOpen, FaultNotLoaded,
}

func (f *Fault) Error() string {
	if f.Detail == "" {
		return f.Kind
	}
	return f.Kind + ": " + f.Detail
}

// Temporary reports whether the module was not asked at all, so that it may help to ask again soon.
func (f *Fault) Temporary() bool {
	return f.Kind == FaultOverloaded || f.Kind == FaultBreakerOpen || f.Kind == FaultNotLoaded
}
