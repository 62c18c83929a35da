package server

import (
	"cmp"
	"net/http"
	"strconv"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// listDecisions answers with a policy's decision log. Attributes can be secrets, so its route needs the scope operate.
//
//	@Summary		List a policy's latest decisions
//	@Description	The newest comes first. The leader keeps each policy's last 1,000 decisions in memory, and also \
//	@Description	its last 100 faults, 100 denials and 100 differences. It needs the scope `operate`.
//	@ID				list-decisions
//	@Tags			policies
//	@Param			name		path	string	true	"The policy's name."
//	@Param			semaphore	query	string	false	"Lists only the decisions for this semaphore."
//	@Param			faults		query	bool	false	"If true, lists the calls in which the policy failed."
//	@Param			denials		query	bool	false	"If true, lists the calls in which the policy denied the request."
//	@Param			differences	query	bool	false	"If true, lists the calls in which the policy differed as a shadow. Without `version`, only the versions and configurations that are bound now count."
//	@Param			version		query	string	false	"Lists only the decisions of the version whose SHA-256 begins with these digits."
//	@Param			count		query	int		false	"The most items on a page, from 1 to 1,000. Default: 100."
//	@Param			after		query	string	false	"The value of `next` from the previous page."
//	@Produce		json
//	@Success		200	{object}	api.List[policies.Decision]
//	@Failure		404	{object}	api.Problem	"unknown_policy"
//	@Security		Bearer
//	@Router			/v1/policies/{name}/decisions [get]
func (op *handlers) listDecisions(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q struct {
		httpio.PageQuery
		Semaphore   string `json:"semaphore"`
		Faults      bool   `json:"faults"`
		Denials     bool   `json:"denials"`
		Differences bool   `json:"differences"`
		Version     string `json:"version"`
	}
	if err := httpio.Decode(w, r, &q); err != nil {
		return err
	}
	count, err := q.Size()
	if err == nil && q.Semaphore != "" {
		err = who.MayUse(q.Semaphore)
	}
	if err != nil {
		return err
	}
	before, err := strconv.ParseInt(cmp.Or(q.After, "0"), 10, 64)
	if err != nil {
		return api.BadRequest("after", "after must be next of the previous page")
	}
	found, more, err := op.policies.Decisions(op.ctx, httpio.NameOf(r), policies.LogFilter{
		Faults: q.Faults, Denials: q.Denials, Differences: q.Differences, Version: q.Version, Before: before, Count: count,
		Semaphore: func(name string) bool { return who.Sees(name) && (q.Semaphore == "" || name == q.Semaphore) },
	})
	if err != nil {
		return err
	}
	next := ""
	if more {
		next = strconv.FormatInt(found[len(found)-1].ID, 10)
	}
	return httpio.SendJSON(w, http.StatusOK, httpio.Page(op.presenter.VisibleDecisions(op.ctx, found, who), next))
}
