package server

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	rules "github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
	"github.com/permitd/permitd/server/internal/lint"
)

// refillRequest says which balances to fill. The zero value means all balances of the semaphore and of its tenants.
type refillRequest struct {
	// Fills only the budgets with this name. Default: all budgets.
	Budget string `json:"budget,omitempty"`
	// Fills only the budgets of this tenant. It can also be the hash under which the tenant's balance is listed.
	Share string `json:"share,omitempty"`
	// If true, no tenant's budget is filled. You cannot combine it with `share`.
	Common bool `json:"common,omitempty"`
}

func (q refillRequest) String() string {
	if q.Common {
		return cmp.Or(q.Budget, "all") + " of the common budgets"
	}
	if q.Share != "" {
		return fmt.Sprintf("%s of the share %.64q", cmp.Or(q.Budget, "all"), q.Share)
	}
	return cmp.Or(q.Budget, "all")
}

// refillSemaphore fills budgets.
//
//	@Summary		Refill a semaphore's budgets
//	@Description	Fills the budgets and cancels their debt. Without fields, it fills all budgets, including those of \
//	@Description	tenants.
//	@ID				refill-semaphore
//	@Tags			semaphores
//	@Param			name	path	string			true	"The semaphore's name."
//	@Param			request	body	refillRequest	false	"Which budgets to fill."
//	@Produce		json
//	@Success		200	{object}	api.Semaphore
//	@Failure		404	{object}	api.Problem	"unknown_semaphore"
//	@Security		Bearer
//	@Router			/v1/semaphores/{name}/refill [post]
func (op *handlers) refillSemaphore(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q refillRequest
	name := httpio.NameOf(r)
	if err := cmp.Or(who.MayUse(name), httpio.Decode(w, r, &q)); err != nil {
		return err
	}
	filled, err := op.engine.Refill(op.ctx, name, rules.Refill(q))
	if err != nil {
		return err
	}
	op.events.recordAudit(r, who, api.Event{Type: "budgets_refilled", Semaphore: name, Reason: q.String()})
	return sendSemaphore(w, http.StatusOK, &filled, httpio.WarnOfIgnoredKey(r, "a refill")...)
}

// refillTemplate fills the budgets of all semaphores of a template.
//
//	@Summary		Refill the budgets of a template's semaphores
//	@Description	Fills the budgets of all semaphores that the template defines, and cancels their debt.
//	@ID				refill-template
//	@Tags			semaphores
//	@Param			pattern	path	string			true	"The template's pattern, in which `*` matches any text."
//	@Param			request	body	refillRequest	false	"Which budgets to fill."
//	@Produce		json
//	@Success		200	{object}	template
//	@Failure		404	{object}	api.Problem	"unknown_template"
//	@Security		Bearer
//	@Router			/v1/templates/{pattern}/refill [post]
func (op *handlers) refillTemplate(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q refillRequest
	pattern, forbidden := patternOf(r, who)
	if err := cmp.Or(forbidden, httpio.Decode(w, r, &q)); err != nil {
		return err
	}
	filled, err := op.engine.RefillTemplate(op.ctx, pattern, rules.Refill(q))
	if err != nil {
		return err
	}
	op.events.recordAudit(r, who, api.Event{Type: "budgets_refilled", Template: pattern, Reason: q.String()})
	answer := templateOf(&filled)
	answer.Warnings = append(httpio.WarnOfIgnoredKey(r, "a refill"), op.warnOfUnfilled(who, pattern)...)
	return httpio.SendJSON(w, http.StatusOK, answer)
}

// warnOfUnfilled warns of the budgets that the refill of a template has not reached. They belong to names that match
// the pattern, but have a definition of their own or follow another template.
func (op *handlers) warnOfUnfilled(who *auth.Principal, pattern string) []string {
	found, _ := op.exceptionsTo(pattern) // The refill is done, so its answer must not fail for a warning.
	found = found.filter((*rules.Definition).HasBudgets)
	names := namesFor(who, slices.Concat(found.inner, found.overlapping), found.declared())
	return lint.Missed("refill", pattern, names)
}
