package api

import (
	"cmp"
	"encoding/hex"
	"errors"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/params"
)

// This file has the fields that only programs written for release 0.1 use. Each struct is embedded
// in the message that it extends. The OpenAPI generator marks a field whose comment starts with "Deprecated.", and
// deploy/upgrade/README.md lists what could not be kept.

// Requests

type deprecatedAcquire struct {
	// Deprecated. Use `limit`, or declare the semaphore. It has the definition, or just the limit, with which to create
	// the semaphore.
	Create *creation `json:"create,omitempty"`
	// Deprecated. Use `place`.
	Ticket string `json:"ticket,omitempty"`
}

// creation defines a semaphore that a request creates.
type creation struct {
	// The number of permits.
	Limit Amount `json:"limit" swaggertype:"integer"`
	// How long a lease lasts without a renewal, if the request names no TTL.
	TTL Lifetime `json:"ttl,omitempty" swaggertype:"string"`
	// The longest TTL that a request may ask for.
	TTLMax Lifetime `json:"ttl_max,omitempty" swaggertype:"string"`
	// The shortest time between two grants of the same permit.
	MinHold Duration `json:"min_hold,omitempty" swaggertype:"string"`
	// A lease older than this is no longer renewed.
	HoldMax Duration `json:"hold_max,omitempty" swaggertype:"string"`
	// When this many requests wait, further requests are refused at once.
	MaxWaiters Amount `json:"max_waiters,omitempty" swaggertype:"integer"`
}

// UnmarshalJSONFrom also accepts the limit alone.
func (c *creation) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	if in.PeekKind() != '{' {
		return json.UnmarshalDecode(in, &c.Limit)
	}
	type fields creation
	return json.UnmarshalDecode(in, (*fields)(c))
}

// oldTicket matches a ticket that release 0.1 issued. A ticket was that release's form of a place, which gives a retry
// its position in the queue back. The old queue is gone, so such a request starts at the end of the new one.
var oldTicket = regexp.MustCompile(`^[0z][0-9a-z]+$`)

// oldTicketMin is the length of the shortest ticket, in characters.
const oldTicketMin = 93

// ticketPrefix begins the tickets of this release. The place follows in hex, because old scripts cut the ticket out of
// a header with [0-9a-z]*.
const ticketPrefix = "t"

// ticketOf returns the ticket that stands for a place, or "" for no place.
func ticketOf(place string) string {
	if place == "" {
		return ""
	}
	return ticketPrefix + hex.EncodeToString([]byte(place))
}

func badTicket() *Problem {
	return NewProblem("bad_ticket",
		"the ticket is not from a refusal of this request; leave it out to start at the end of the line")
}

// applyDeprecated turns q.Create into a.Limit and a.Create, and q.Ticket into q.Place.
func (q *AcquireRequest) applyDeprecated(a *engine.Acquire) error {
	if c := q.Create; c != nil {
		if q.Limit != 0 {
			return BadRequest("create", "use limit or create, not both")
		}
		if c.Limit == 0 {
			return BadRequest("create.limit", "create.limit is missing")
		}
		d := Definition{
			Limit:      c.Limit,
			TTL:        c.TTL,
			TTLMax:     c.TTLMax,
			MinHold:    c.MinHold,
			HoldMax:    c.HoldMax,
			MaxWaiters: c.MaxWaiters,
		}
		a.Limit = int(c.Limit)
		a.Create = new(d.toEngine())
		if e, ok := errors.AsType[*engine.Error](a.Create.Validate()); ok {
			return BadRequest("create."+e.Field, "create: %s", e.Detail)
		}
	}
	isOldTicket := len(q.Ticket) >= oldTicketMin && oldTicket.MatchString(q.Ticket)
	if q.Ticket == "" || isOldTicket {
		return nil
	}
	if q.Place != "" {
		return BadRequest("ticket", "use place or ticket, not both")
	}
	place, _ := hex.DecodeString(q.Ticket[len(ticketPrefix):])
	q.Place = string(place)
	if ticketOf(q.Place) != q.Ticket {
		return badTicket()
	}
	return nil
}

// DeprecatedErrors wraps onEvent, so that errors about the fields create and ticket have the kinds of release 0.1.
func (q *deprecatedAcquire) DeprecatedErrors(onEvent func(engine.Event)) func(engine.Event) {
	if *q == (deprecatedAcquire{}) {
		return onEvent
	}
	hasCreate := q.Create != nil
	hasTicket := q.Ticket != ""
	return func(event engine.Event) {
		e, ok := errors.AsType[*engine.Error](event.Failed)
		switch {
		case ok && hasCreate && e.Kind == semaphore.ErrLimitMismatch.Kind && e.Field != "rate":
			event.Failed = NewProblem("definition_conflict",
				"%s was created with another definition (limit %d); leave create out, or declare it",
				e.Semaphore, e.Limit)
		case ok && hasTicket && e.Field == "place":
			event.Failed = badTicket()
		}
		onEvent(event)
	}
}

type deprecatedDefinition struct {
	// Deprecated. It is the head start in the queue that one point of priority gives, if that is not 10 s.
	PriorityStep Lifetime `json:"priority_step,omitempty" swaggertype:"string"`
}

type deprecatedBinding struct {
	// Deprecated. Put the binding into the definition's `policy` or `shadow` instead.
	Mode string `json:"mode,omitempty" enums:"enforce,shadow"`
}

// UnmarshalJSONFrom also accepts the name of the policy alone, or a list of bindings.
func (b *Binding) UnmarshalJSONFrom(in *jsontext.Decoder) error {
	if in.PeekKind() == '[' {
		list, err := in.ReadValue() // Definition.normalizeChain checks the list.
		*b = Binding{Name: policies.ChainName, Config: string(list)}
		return err
	}
	if in.PeekKind() == '"' {
		*b = Binding{}
		if err := json.UnmarshalDecode(in, &b.Name); err != nil || b.Name != "" {
			return err
		}
		return params.ValueError("the name of a policy, or an object")
	}
	type fields Binding
	return json.UnmarshalDecode(in, (*fields)(b))
}

// applyDeprecated translates policy.mode: "enforce" leaves the binding in d.Policy, and "shadow" moves it to d.Shadow.
// A binding with no name, or with the shadow's name, stands for the present shadow and inherits its settings. So if a
// semaphore has only a shadow, {"policy":{"mode":"enforce"}} makes that its policy.
func (d *Definition) applyDeprecated() error {
	if d.Shadow != nil && d.Shadow.Mode != "" {
		return BadRequest("shadow.mode", "mode belongs to policy")
	}
	if d.Policy == nil || d.Policy.Mode == "" {
		return nil
	}
	b := d.Policy
	mode := d.Policy.Mode
	if old := d.Shadow; old != nil && (b.Name == "" || b.Name == old.Name) {
		b = &Binding{
			Name:      old.Name,
			Version:   cmp.Or(b.Version, old.Version),
			Config:    cmp.Or(b.Config, old.Config),
			OnFault:   cmp.Or(b.OnFault, old.OnFault),
			Timeout:   cmp.Or(b.Timeout, old.Timeout),
			Isolation: cmp.Or(b.Isolation, old.Isolation),
		}
		d.Shadow = nil
	}
	switch {
	case b.Name == "":
		return BadRequest("policy.name", "policy.name is missing")
	case mode == "enforce":
		d.Policy = b
	case mode == "shadow":
		d.Policy = nil
		d.Shadow = b
	default:
		return BadRequest("policy.mode", "policy.mode must be enforce or shadow")
	}
	return nil
}

// Leases

// deprecatedPermits is empty for a lease of several semaphores.
type deprecatedPermits struct {
	// Deprecated. Use `permits`.
	Semaphore string `json:"semaphore,omitempty"`
	// Deprecated. Use `permits`.
	Requested int `json:"requested,omitempty"`
	// Deprecated. Use `permits`.
	Weight int `json:"weight,omitempty"`
	// Deprecated. Use `permits`.
	Slots string `json:"slots,omitempty" example:"0-3,7"`
	// Deprecated. It names the policy that decided on the request.
	Policy *deprecatedPolicy `json:"policy,omitempty"`
}

type deprecatedPolicy struct {
	Name       string `json:"name"`                 // The policy's name.
	Generation int64  `json:"generation,omitempty"` // The policy's revision at the time of the decision.
}

func deprecatedPermitsOf(l *semaphore.Lease) (d deprecatedPermits) {
	if len(l.Permits) != 1 {
		return d
	}
	p := &l.Permits[0]
	d.Semaphore = p.Semaphore
	d.Requested = p.Requested
	d.Weight = p.Weight
	if p.Weight == 1 && len(p.Slots) == 1 {
		d.Slots = strconv.Itoa(p.Slots[0].First) // This is the usual case, and Itoa does not allocate below 100.
	} else {
		d.Slots = p.Slots.String()
	}
	if l.Policy.Name != "" {
		d.Policy = &deprecatedPolicy{l.Policy.Name, l.Policy.Generation}
	}
	return d
}

type deprecatedLease struct {
	deprecatedPermits
	// Deprecated. It is true if the lease had been granted before this request.
	Replayed bool `json:"replayed" validate:"optional"`
	// Deprecated. It is true if a connection has taken the lease over.
	Attached bool `json:"attached,omitempty"`
}

func deprecatedLeaseOf(l *engine.Lease) deprecatedLease {
	takenOver := l.Attach > 1 // Attach grows each time that the lease moves to another caller.
	return deprecatedLease{
		deprecatedPermits: deprecatedPermitsOf(&l.Lease),
		Replayed:          l.Replayed || takenOver,
		Attached:          takenOver,
	}
}

type deprecatedReleased struct {
	// Deprecated. It has the milliseconds that are left of the semaphore's `min_hold`.
	CoolingMS int64 `json:"cooling_ms" validate:"optional"`
}

// DeprecatedLeaseInfo extends LeaseInfo.
type DeprecatedLeaseInfo struct {
	deprecatedPermits
	State       string `json:"state,omitempty" enums:"held,cooling,broken"` // Deprecated. Use `cooling`.
	ExpiresInMS *int64 `json:"expires_in_ms,omitempty"`                     // Deprecated. Use `ends_in_ms`.
}

func (l LeaseInfo) withDeprecated(from *engine.LeaseInfo) LeaseInfo {
	l.DeprecatedLeaseInfo = DeprecatedLeaseInfo{
		deprecatedPermits: deprecatedPermitsOf(&from.Lease),
		State:             "held",
		ExpiresInMS:       l.EndsInMS,
	}
	if l.Cooling {
		l.State = "cooling"
	}
	return l
}

// AsBroken returns l as the answer to a break shows it.
func (l LeaseInfo) AsBroken() LeaseInfo {
	l.State = "broken"
	return l
}

type deprecatedProblem struct {
	// Type appears only over REST. On the lease channel, the message's own field "type" hides it.
	Type string `json:"type,omitempty" swaggerignore:"true"`
	// Deprecated. Use `place`.
	Ticket string `json:"ticket,omitempty"`
	// Deprecated. It says for how many milliseconds a key keeps your place in the queue.
	PlaceKeptMS int64 `json:"place_kept_ms,omitempty"`
	// Deprecated. With `weight_exceeds_limit`, it is how many permits you asked for.
	Requested int `json:"requested,omitempty"`
	// Deprecated. With `weight_exceeds_limit`, it is how many permits the request would take.
	Weight int `json:"weight,omitempty"`

	// Deprecated. With `policy_in_use`, it lists the semaphores that use the policy. Read the policy instead.
	UsedBy []string `json:"used_by,omitempty"`
	// exceeded is the limit that weight_exceeds_limit reports.
	exceeded int
}

// WithDeprecatedLimit adds the field "limit" to the error weight_exceeds_limit. That takes a wrapper, because Problem
// already uses this JSON name among the fields that only the error no_permit has.
func (p *Problem) WithDeprecatedLimit() any {
	if p.Kind != semaphore.ErrWeight.Kind {
		return p
	}
	return struct {
		*Problem
		Limit int `json:"limit,omitempty"`
	}{p, p.exceeded}
}

func (m RefusedMessage) withDeprecatedLimit() any {
	if m.Kind != semaphore.ErrWeight.Kind {
		return m
	}
	return struct {
		RefusedMessage
		Limit int `json:"limit,omitempty"`
	}{m, m.exceeded}
}

func deprecatedProblemOf(p *Problem) deprecatedProblem {
	d := p.deprecatedProblem
	d.Type = "/problems#" + p.Kind
	d.Ticket = ticketOf(p.Place)
	if p.Place != "" {
		d.PlaceKeptMS = semaphore.PlaceKept.Milliseconds()
	}
	return d
}

// WithDeprecated returns a copy for an answer over REST, and sets the old header.
func (p Problem) WithDeprecated(h http.Header) *Problem {
	p.deprecatedProblem = deprecatedProblemOf(&p)
	if p.Ticket != "" {
		h.Set("Permitd-Ticket", p.Ticket)
	}
	return &p
}

// The lease channel

// DeprecatedWelcome extends WelcomeMessage.
type DeprecatedWelcome struct {
	// Deprecated. It is an id that differs for each start of a server.
	Replica string `json:"replica,omitempty"`
	// Deprecated. The manual has the limits of a connection.
	Limits map[string]int64 `json:"limits,omitempty"`
}

type deprecatedRenewed struct {
	// Deprecated. Use `id` and `validity_ms`.
	Leases []deprecatedRenewal `json:"leases,omitempty"`
	// Deprecated. In the message `expiring`, it is always `hold_max`.
	Reason string `json:"reason,omitempty"`
}

type deprecatedRenewal struct {
	ID         string `json:"id"`          // The lease's id.
	ValidityMS int64  `json:"validity_ms"` // For how many milliseconds the lease is valid.
}

func (m RenewedMessage) withDeprecated() RenewedMessage {
	if m.Type == TypeExpiring {
		m.Reason = "hold_max"
	} else {
		m.Leases = []deprecatedRenewal{{m.ID, m.ValidityMS}}
	}
	return m
}

type deprecatedLost struct {
	Semaphore string `json:"semaphore,omitempty"` // Deprecated. The grant with this id names the semaphore.
}

// DeprecatedCancelled extends CancelledMessage.
type DeprecatedCancelled struct {
	// Deprecated. Whatever the request's state was, it holds nothing now.
	Was string `json:"was,omitempty" enums:"waiting,granted,unknown"`
}

type deprecatedState struct {
	// Deprecated. It counts the messages of a watch.
	Seq int64 `json:"seq,omitempty"`
	// Deprecated. Use the list for each kind of item. A client that offers `permitd.revoke` does not get this field.
	Items []any `json:"items,omitzero" validate:"optional"`
}

// WithDeprecated repeats the items in the old layout. seq counts the messages of the watch, from 1.
func (m StateMessage) WithDeprecated(seq int64) StateMessage {
	m.Seq = seq
	m.Items = []any{}
	add := func(kind string, item any) {
		if strings.HasPrefix(m.Topic, SemaphoreTopicPrefix) {
			item = map[string]any{kind: item}
		}
		m.Items = append(m.Items, item)
	}
	for _, v := range m.Semaphores {
		add("semaphore", v)
	}
	for _, v := range m.Leases {
		add("lease", v)
	}
	for _, v := range m.Waiters {
		add("waiter", v)
	}
	for _, v := range m.Events {
		replica, _, _ := strings.Cut(v.ID, "-")
		add("event", struct {
			Event
			Replica string `json:"replica"`
		}{v, replica})
	}
	for _, v := range m.Policies {
		add("policy", struct {
			policyWithDeprecated
			Users int `json:"users"`
		}{WithDeprecatedPolicy(v), len(v.UsedBy)})
	}
	for _, v := range cmp.Or(m.Nodes, &Nodes{}).Items {
		add("node", struct {
			Node
			Quorum int `json:"quorum"`
		}{v, m.Nodes.Quorum})
	}
	return m
}

// Semaphores, policies and nodes

// DeprecatedStatus extends SemaphoreStatus.
type DeprecatedStatus struct {
	NextExpiryMS int64 `json:"next_expiry_ms,omitempty"` // Deprecated. Use `next_end_ms`.
	GrantingInMS int64 `json:"granting_in_ms,omitempty"` // Deprecated. Use `resting_ms`.
}

// DeprecatedWaiter extends WaiterInfo.
type DeprecatedWaiter struct {
	Weight    int   `json:"weight,omitempty"`               // Deprecated. Use `permits`.
	WaitingMS int64 `json:"waiting_ms" validate:"optional"` // Deprecated. Use `waited_ms`.
	Present   bool  `json:"present" validate:"optional"`    // Deprecated. Use `away`.
}

func deprecatedWaiterOf(w *engine.WaiterInfo) DeprecatedWaiter {
	d := DeprecatedWaiter{WaitingMS: w.Waited.Milliseconds(), Present: !w.Away}
	if len(w.Wants) == 1 {
		d.Weight = w.Wants[0].Weight
	}
	return d
}

// policyWithDeprecated is a policy with the fields of release 0.1. Here is the module's state on the answering server,
// and HereRev is the revision that is ready there.
type policyWithDeprecated struct {
	policies.Policy
	SHA256  string          `json:"sha256"`
	ABI     int             `json:"abi"`
	Report  policies.Report `json:"report"`
	Here    string          `json:"here"`
	HereRev int64           `json:"here_rev"`
}

// WithDeprecatedPolicy adds the old fields to a policy.
func WithDeprecatedPolicy(p policies.Policy) policyWithDeprecated {
	// An idle policy counts as ready, because its first request loads it.
	d := policyWithDeprecated{Policy: p, Here: "ready", HereRev: p.Rev}
	switch p.State {
	case "loading":
		d.Here, d.HereRev = "compiling", 0
	case "failed":
		d.Here, d.HereRev = "failed", 0
	}
	if len(p.Versions) > 0 {
		d.SHA256 = p.Versions[0].SHA256
		d.ABI = p.Versions[0].ABI
		d.Report = p.Versions[0].Report
	}
	return d
}

// DeprecatedNode extends Node.
type DeprecatedNode struct {
	Node    string `json:"node,omitempty"`            // Deprecated. Use `name`.
	Index   int    `json:"index" validate:"optional"` // Deprecated. Use `name`.
	Warning string `json:"warning,omitempty"`         // Deprecated. Use `reason`.

	// Deprecated. It says how far the node's clock is from the median of all nodes. Leases do not depend on it.
	ClockOffsetMS int64 `json:"clock_offset_ms" validate:"optional"`
	// Deprecated. Use `resting_ms`.
	GrantingAt time.Time `json:"granting_at,omitzero" validate:"optional"`
}

// WithDeprecated fills in the old fields of each node.
func (n Nodes) WithDeprecated() Nodes {
	for i := range n.Items {
		item := &n.Items[i]
		item.Node = item.Name
		item.Index = i
		if item.State == quorum.NodeUp {
			item.Warning = item.Reason
		}
		if n.RestingMS > 0 {
			resting := time.Duration(n.RestingMS) * time.Millisecond
			item.GrantingAt = time.Now().UTC().Add(resting).Truncate(time.Millisecond)
		}
	}
	return n
}
