package server

import (
	"context"
	"fmt"
	"net/http"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

// upgradeStatus says which storage format the cluster uses.
type upgradeStatus struct {
	Format int `json:"format"` // The number of the storage format that the cluster uses.
	Newest int `json:"newest"` // The newest format that this server's release knows.
}

// showUpgrade answers on every replica, since the leader may run an older release.
//
//	@Summary		Show the storage format
//	@Description	If `format` is lower than `newest`, an upgrade has not been finished yet.
//	@ID				upgrade-status
//	@Tags			cluster
//	@Produce		json
//	@Success		200	{object}	upgradeStatus
//	@Security		Bearer
//	@Router			/v1/upgrade [get]
func (op *handlers) showUpgrade(w http.ResponseWriter, _ *http.Request, _ *auth.Principal) error {
	if op.engine.Format() == 0 {
		return op.presenter.NoLeader()
	}
	return httpio.SendJSON(w, http.StatusOK, upgradeStatus{op.engine.Format(), quorum.NewestFormat()})
}

// finishUpgrade switches to the newest storage format. It can be repeated.
//
//	@Summary		Finish an upgrade
//	@Description	Switches to the newest storage format. Servers of older releases cannot use the cluster afterwards.
//	@ID				finish-upgrade
//	@Tags			cluster
//	@Produce		json
//	@Success		200	{object}	upgradeStatus
//	@Failure		409	{object}	api.Problem	"upgrade_required: a server still runs an older release"
//	@Security		Bearer
//	@Router			/v1/upgrade/finish [post]
func (op *handlers) finishUpgrade(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	ctx, cancel := context.WithTimeout(r.Context(), recoverTimeout)
	defer cancel()
	before := op.engine.Format()
	if err := op.engine.FinishUpgrade(ctx); err != nil {
		if ctx.Err() != nil {
			return engine.ErrNoLeader
		}
		return err
	}
	if op.engine.Format() != before {
		reason := fmt.Sprintf("storage format %d → %d", before, op.engine.Format())
		op.events.recordAudit(r, who, api.Event{Type: "upgrade_finished", Reason: reason})
	}
	return op.showUpgrade(w, r, who)
}
