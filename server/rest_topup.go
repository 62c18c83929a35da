package server

import (
	"cmp"
	"fmt"
	"net/http"

	rules "github.com/permitd/permitd/engine/semaphore"
)

// topUpRequest names one balance, and an amount for it.
type topUpRequest struct {
	// The budget's name.
	Budget string `json:"budget"`
	// The tenant whose own budget it is, which must not be empty. Default: the common budget.
	Share *string `json:"share,omitempty"`
	// How much to add. A negative amount takes back that much of a quota's top-ups in this period.
	Amount int64 `json:"amount"`
}

// toppedUp is a budget right after a top-up, before any waiter was served.
type toppedUp struct {
	// The part of the amount that was applied.
	Added int64 `json:"added"`
	ownBalance
	// Sentences that say that only a part was applied, or that the name had no balance and may be misspelled.
	Warnings []string `json:"warnings,omitempty"`
}

// topUp adds an amount to one balance.
//
//	@Summary		Add an amount to a budget
//	@Description	Raises a quota by the amount until its period ends. A rate gets the amount, up to its burst. The \
//	@Description	definition stays as it is. The amount is added each time that you send it, so do not retry blindly.
//	@ID				top-up
//	@Tags			semaphores
//	@Param			name	path	string			true	"The semaphore's name."
//	@Param			request	body	topUpRequest	true	"What to add to which budget."
//	@Produce		json
//	@Success		200	{object}	toppedUp
//	@Failure		404	{object}	problem	"unknown_semaphore"
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/topup [post]
func (s *Server) topUp(w http.ResponseWriter, r *http.Request, who *principal) error {
	var q topUpRequest
	name := nameOf(r)
	if err := cmp.Or(who.MayUse(name), decode(w, r, &q)); err != nil {
		return err
	}
	t := rules.TopUp{Budget: q.Budget, Amount: q.Amount}
	if q.Share != nil {
		t.Share = *q.Share
		if t.Share == "" { // An unset variable gives an empty value.
			return badRequest("share", "share is empty; leave it out for the common budget")
		}
	}
	result, err := s.engine.TopUp(s.ctx, name, t)
	if err != nil {
		return err
	}
	what := fmt.Sprintf("%s: %+d", refillRequest{Budget: t.Budget, Share: t.Share}, result.Added)
	s.acted(r, who, event{Type: "budget_topped_up", Semaphore: name, Reason: what})
	return sendJSON(w, http.StatusOK, toppedUp{result.Added, ownBalanceOf(result.Status), result.Warnings})
}
