package server

import (
	"bytes"
	"net/http"
	"strconv"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
)

// backup sends all that is stored, as of one commit.
//
//	@Summary		Download a backup
//	@Description	Returns a consistent copy of the store for `permitd restore`. Keep it safe, because it contains \
//	@Description	the signing secret. It needs the scope `operate`.
//	@ID				backup
//	@Tags			cluster
//	@Produce		octet-stream
//	@Success		200	{file}	binary
//	@Security		Bearer
//	@Router			/v1/backup [get]
func (op *handlers) backup(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	if who.Expires > 0 {
		return api.NewProblem(api.KindForbidden,
			"a backup has the signing secret, which would outlast a signed token; use a token of the tokens file")
	}
	image, err := op.engine.Snapshot(op.ctx)
	if err != nil {
		return err
	}
	var file bytes.Buffer
	if err := quorum.WriteBackup(&file, image); err != nil {
		return err
	}
	op.log.Info("operator", "act", "backup_taken",
		"by", who.Name, issuerAttr(who), "address", op.trustedProxies.AddressOf(r, who), "bytes", file.Len())
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.Itoa(file.Len()))
	_, _ = w.Write(file.Bytes()) // the client notices a short answer
	return nil
}
