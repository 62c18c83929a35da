package server

import (
	"cmp"
	"net/http"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// revokeLease tells the holder of a lease to stop, or removes a waiter.
//
//	@Summary		Revoke a lease, or remove a waiting request
//	@Description	The holder is told to stop, and the lease is no longer renewed. The permits are free when the \
//	@Description	holder releases them or the TTL ends.
//	@Description	A lease that never expires gets the semaphore's TTL. If it is attached to a WebSocket, it gets at \
//	@Description	least 10 minutes, because a holder whose connection has broken may work on for that long.
//	@Description	A waiting request fails with `lease_revoked`. Your token must be valid for all semaphores that it \
//	@Description	asked for. The answer has the `fence` 0, because nothing was granted.
//	@ID				revoke-lease
//	@Tags			leases
//	@Param			name	path	string	true	"The semaphore's name."
//	@Param			id		path	string	true	"The id of the lease or the waiting request."
//	@Param			reason	query	string	false	"A text of up to 200 bytes that is passed on to the holder."
//	@Produce		json
//	@Success		200	{object}	api.LeaseInfo	"The lease was revoked, now or earlier, or the request was removed."
//	@Failure		404	{object}	api.Problem		"unknown_lease"
//	@Failure		409	{object}	api.Problem		"upgrade_required"
//	@Failure		410	{object}	api.Problem		"lease_released, lease_expired, lease_broken; lease_revoked if the waiter was removed before"
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/leases/{id}/revoke [post]
func (op *handlers) revokeLease(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	name := httpio.NameOf(r)
	reason, err := decodeReason(w, r)
	if err := cmp.Or(who.MayUse(name), err); err != nil {
		return err
	}
	// mayRevoke requires a token for all semaphores of a waiting request, or of a lease that never expires. For any
	// other lease one semaphore is enough, since its permits stay taken for as long as its holder may trust it.
	mayRevoke := func(l *rules.Lease) error {
		if !isWaiter(l) && l.TTL != engine.Never {
			return nil
		}
		return who.MayEnd(l)
	}
	revoked, err := op.engine.RevokeIf(op.ctx, name, r.PathValue("id"), reason, mayRevoke)
	if err != nil {
		return err
	}
	eventType := "lease_revoked"
	if isWaiter(&revoked.Lease) {
		eventType = "waiter_revoked"
	}
	op.events.recordAudit(r, who, eventsFor(&revoked.Lease, eventType, reason)...)
	return httpio.SendJSON(w, http.StatusOK, api.LeaseInfoOf(&revoked, who))
}

// isWaiter reports whether l stands for a request that still waits. Only a grant sets the fence.
func isWaiter(l *rules.Lease) bool { return l.Fence == 0 }
