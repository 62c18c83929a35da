package server

import (
	"cmp"
	"errors"
	"net/http"

	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// promotion is a request right after it was promoted.
type promotion struct {
	ID     string `json:"id"`     // The request's id, which its lease has too if it was granted.
	Holder string `json:"holder"` // The holder's name, as lists and logs show it.
	// True if the request was granted at once. Otherwise `/v1/why` says what it waits for.
	Granted bool `json:"granted"`
}

// promoteWaiter moves a waiter to the front.
//
//	@Summary		Move a waiting request to the front
//	@Description	The request is next at all its semaphores, before all priorities, tenants and earlier promotions. \
//	@Description	No holder is stopped, and limits, budgets, caps and pauses still apply. Your token must be valid \
//	@Description	for all semaphores that the request asks for.
//	@ID				promote-waiter
//	@Tags			leases
//	@Param			name	path	string	true	"The semaphore's name."
//	@Param			id		path	string	true	"The `id` or `first_id` of the waiting request."
//	@Param			reason	query	string	false	"A text of up to 200 bytes for the audit log."
//	@Produce		json
//	@Success		200	{object}	promotion
//	@Failure		404	{object}	api.Problem	"unknown_lease"
//	@Failure		429	{object}	api.Problem	"too_many_waiters, if 100 requests are promoted already"
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/waiters/{id}/promote [post]
func (op *handlers) promoteWaiter(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	name := httpio.NameOf(r)
	reason, err := decodeReason(w, r)
	if err := cmp.Or(who.MayUse(name), err); err != nil {
		return err
	}
	lease, granted, err := op.engine.Promote(op.ctx, name, r.PathValue("id"), who.MayEnd)
	if errors.Is(err, rules.ErrTooManyWaiters) {
		p := op.presenter.ProblemOf(err)
		p.Detail = err.Error() // It lacks the usual advice, since max_waiters does not limit promotions.
		return p
	}
	if err != nil {
		return err
	}
	op.events.recordAudit(r, who, eventsFor(&lease, "waiter_promoted", reason)...)
	return httpio.SendJSON(w, http.StatusOK, promotion{ID: lease.ID, Holder: lease.Holder.Name, Granted: granted})
}
