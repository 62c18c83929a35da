package channel

import (
	"net/http"
	"slices"
	"strings"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// A client that does not know the message "revoked" would work on. So only a client that announces it gets it.

// UnderstandsRevoke reports whether a client has announced that it handles api.RevokedMessage. It does so in a header
// or as a subprotocol.
func UnderstandsRevoke(r *http.Request) bool {
	for feature := range strings.SplitSeq(strings.Join(r.Header.Values("Permitd-Features"), ","), ",") {
		if strings.EqualFold(strings.TrimSpace(feature), "revoke") {
			return true
		}
	}
	return slices.Contains(websocket.Subprotocols(r), "permitd.revoke")
}

// AsBroken turns a revocation, which asks a holder to stop, into the loss of the lease, for a client that does not
// understand "revoked". The permits stay taken all the same.
func AsBroken(revoked *engine.Lease) engine.Event {
	return engine.Event{Lost: semaphore.EndBroken, Reason: revoked.RevokeReason}
}
