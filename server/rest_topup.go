package server

import (
	"cmp"
	"fmt"
	"net/http"

	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
	"github.com/permitd/permitd/server/internal/params"
)

// topUpRequest names one balance, and an amount for it.
type topUpRequest struct {
	// The budget's name.
	Budget string `json:"budget"`
	// The tenant whose own budget it is, in 1 to 1,024 bytes, or the hash under which its balance is listed. Default:
	// the common budget.
	Share *string `json:"share,omitempty"`
	// How much to add. A negative amount takes back that much of a quota's top-ups in this period.
	Amount int64 `json:"amount"`
	// An idempotency key, such as the number of an invoice. For seven days, another top-up with the same key,
	// semaphore, tenant, budget and amount adds nothing.
	Key *string `json:"key,omitempty"`
	// A line of up to 200 bytes for the audit log.
	Reason string `json:"reason,omitempty"`
}

// toppedUp is a budget right after a top-up, before any waiter was served.
type toppedUp struct {
	// The part of the amount that was applied.
	Added int64 `json:"added"`
	// True if nothing was added, because this top-up was already applied with the same key. If the budget no longer
	// exists, all numbers are 0.
	Repeated bool `json:"repeated,omitempty"`
	ownBalance
	// Sentences that say why less was added, that a quota is still spent, or that the name may be misspelled.
	Warnings []string `json:"warnings,omitempty"`
}

// topUp adds an amount to one balance.
//
//	@Summary		Add an amount to a budget
//	@Description	Raises a quota by the amount until its period ends. A rate gets the amount, up to its burst. The \
//	@Description	definition stays as it is. Without a key, the amount is added each time that you send it.
//	@ID				top-up
//	@Tags			semaphores
//	@Param			name			path	string			true	"The semaphore's name."
//	@Param			request			body	topUpRequest	true	"What to add to which budget."
//	@Param			Idempotency-Key	header	string			false	"An idempotency key. It does the same as the field `key`, but a leader of release 0.11 ignores it."
//	@Produce		json
//	@Success		200	{object}	toppedUp
//	@Failure		404	{object}	api.Problem	"unknown_semaphore"
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/topup [post]
func (op *handlers) topUp(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	name := httpio.NameOf(r)
	q, err := decodeTopUp(w, r)
	if err := cmp.Or(who.MayUse(name), err); err != nil {
		return err
	}
	t := rules.TopUp{Budget: q.Budget, Amount: q.Amount}
	if q.Share != nil {
		t.Share = *q.Share
	}
	if q.Key != nil {
		t.Key = *q.Key
	}
	result, err := op.engine.TopUp(op.ctx, name, t)
	if err != nil {
		return err
	}
	if q.Key != nil && t.Key == "" {
		result.Warnings = append(result.Warnings, "key is empty, so a repetition adds the amount again")
	}
	op.events.recordAudit(r, who, api.Event{Type: "budget_topped_up", Semaphore: name, Reason: describeTopUp(t, result, q.Reason)})
	return httpio.SendJSON(w, http.StatusOK, toppedUp{
		Added:      result.Added,
		Repeated:   result.Repeated,
		ownBalance: ownBalanceOf(result.Status),
		Warnings:   result.Warnings,
	})
}

// decodeTopUp reads and checks a request. Its Key may come from the header Idempotency-Key.
func decodeTopUp(w http.ResponseWriter, r *http.Request) (q topUpRequest, err error) {
	// The header may have any bytes, but decode would refuse those that are not UTF-8.
	header := params.IdempotencyKey(r)
	r.Header.Del("Idempotency-Key")
	if err := httpio.Decode(w, r, &q); err != nil {
		return q, err
	}
	switch {
	case q.Share != nil && *q.Share == "": // An unset variable gives an empty value.
		return q, api.BadRequest("share", "share is empty; leave it out for the common budget")
	case header != "" && q.Key != nil && *q.Key != header:
		return q, api.BadRequest("key", "key differs from the header Idempotency-Key; send only one of them")
	case header != "":
		q.Key = &header
	}
	return q, checkReason(q.Reason)
}

// describeTopUp returns the text of the audit event, such as "tokens: +500, reason: invoice 42".
func describeTopUp(t rules.TopUp, result rules.ToppedUp, reason string) string {
	text := fmt.Sprintf("%s: %+d", refillRequest{Budget: t.Budget, Share: t.Share}, result.Added)
	if result.Repeated {
		// The first top-up has no event if its leader failed right after the commit, so this one names the amount.
		text += fmt.Sprintf(", a repetition of %+d", t.Amount)
	}
	if reason != "" {
		text += ", reason: " + reason
	}
	return text
}
