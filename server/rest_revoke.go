package server

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
)

// features are what the welcome message announces.
var features = []string{"revoke", "budgets", "consume", "calls", "exclusive_key", "nested_in", "release_call"}

// revokedMessage tells a holder to stop its work, and then to release. The lease is not renewed any more.
type revokedMessage struct {
	Type       string `json:"type"`             // The type of the message.
	ID         string `json:"id"`               // The lease's id.
	Detail     string `json:"detail,omitempty"` // The reason that the operator gave.
	ValidityMS int64  `json:"validity_ms"`      // Within how many milliseconds you must stop, counted from when the server sent the message.
	ClockMS    int64  `json:"clock_ms"`         // The leader's clock when this was sent, in milliseconds. Client libraries compare it with the clock in a `pong`.
}

// understandsRevoke reports whether a client has announced that it handles revokedMessage. It does so outside its messages, since older
// servers refuse unknown fields.
func understandsRevoke(r *http.Request) bool {
	for feature := range strings.SplitSeq(strings.Join(r.Header.Values("Permitd-Features"), ","), ",") {
		if strings.EqualFold(strings.TrimSpace(feature), "revoke") {
			return true
		}
	}
	return slices.Contains(websocket.Subprotocols(r), "permitd.revoke")
}

// asBroken is what a client that does not understand revoking hears instead. Its permits stay taken all the same.
func asBroken(revoked *engine.Lease) engine.Event {
	return engine.Event{Lost: "broken", Reason: revoked.RevokeReason, Semaphore: revoked.Permits[0].Semaphore}
}

// revokeLease tells the holder of a lease to stop, or removes a waiter.
//
//	@Summary		Revoke a lease, or remove a waiting request
//	@Description	The holder is told to stop, and the lease is no longer renewed. The permits are free when the holder releases them or the TTL ends.
//	@Description	A lease that never expires gets the semaphore's TTL. If it is attached to a WebSocket, it gets at least 10 minutes, because a holder whose connection has broken may work on for that long.
//	@Description	A waiting request fails with `lease_revoked`. Your token must be valid for all semaphores that it asked for. The answer has the `fence` 0, because nothing was granted.
//	@ID				revoke-lease
//	@Tags			leases
//	@Param			name	path	string	true	"The semaphore's name."
//	@Param			id		path	string	true	"The id of the lease or the waiting request."
//	@Param			reason	query	string	false	"A text of up to 200 bytes that is passed on to the holder."
//	@Produce		json
//	@Success		200	{object}	leaseInfo	"The lease was revoked, now or earlier, or the request was removed."
//	@Failure		404	{object}	problem		"unknown_lease"
//	@Failure		409	{object}	problem		"upgrade_required"
//	@Failure		410	{object}	problem		"lease_released, lease_expired, lease_broken; lease_revoked if the waiter was removed before"
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/leases/{id}/revoke [post]
func (s *Server) revokeLease(w http.ResponseWriter, r *http.Request, who *principal) error {
	var q struct {
		Reason string `json:"reason"`
	}
	name := nameOf(r)
	if err := cmp.Or(who.MayUse(name), decode(w, r, &q)); err != nil {
		return err
	}
	if err := checkReason(q.Reason); err != nil {
		return err
	}
	revoked, err := s.engine.RevokeIf(s.ctx, name, r.PathValue("id"), q.Reason, func(l *rules.Lease) error {
		if !waits(l) && l.TTL != engine.Never { // its permits stay taken as long as its holder may trust it
			return nil
		}
		return who.MayEnd(l)
	})
	if err != nil {
		return err
	}
	act := "lease_revoked"
	if waits(&revoked.Lease) {
		act = "waiter_revoked"
	}
	s.acted(r, who, actsOn(&revoked.Lease, act, q.Reason)...)
	return sendJSON(w, http.StatusOK, leaseInfoOf(&revoked, who, time.Now()))
}

// waits reports whether a lease has yet to be granted.
func waits(l *rules.Lease) bool { return l.Fence == 0 }
