package server

import (
	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
)

// This file has the messages of the lease channel, which hold streams use too. make openapi writes the channel's schema from the comments
// and tags of their fields.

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
	watchMessage struct { // The type "unwatch" has the same fields.
		head
		Topic string `json:"topic" validate:"required" example:"semaphore:db"` // The topic: `semaphores`, `semaphore:NAME`, `nodes`, `policies` or `events`.
	}
)

// Messages that the server sends. Ref is that of the request that they answer.
type (
	plainMessage struct { // Its only type is "alive".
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
	renewedMessage struct { // Its type is "expiring" if this was the last renewal, since hold_max is reached.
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

// revokedMessage tells a holder to stop its work, and then to release. The lease is not renewed any more.
type revokedMessage struct {
	Type       string `json:"type"`             // The type of the message.
	ID         string `json:"id"`               // The lease's id.
	Detail     string `json:"detail,omitempty"` // The reason that the operator gave.
	ValidityMS int64  `json:"validity_ms"`      // Within how many milliseconds you must stop, counted from when the server sent the message.
	ClockMS    int64  `json:"clock_ms"`         // The leader's clock when this was sent, in milliseconds. Client libraries compare it with the clock in a `pong`.
}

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
