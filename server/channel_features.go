package server

import (
	"net/http"
	"slices"
	"strings"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	rules "github.com/permitd/permitd/engine/semaphore"
)

// This file lets clients and servers of different releases agree on what they may send.
//
// A server refuses fields that it does not know. So a client sends nested_in, for example, only if the welcome message
// lists that feature. In the other direction, an older client would ignore "revoked" and work on, so only a client that
// announces it gets that message.

// understandsRevoke reports whether a client has announced that it handles api.RevokedMessage. It does so outside its
// messages, since older servers refuse unknown fields.
func understandsRevoke(r *http.Request) bool {
	for feature := range strings.SplitSeq(strings.Join(r.Header.Values("Permitd-Features"), ","), ",") {
		if strings.EqualFold(strings.TrimSpace(feature), "revoke") {
			return true
		}
	}
	return slices.Contains(websocket.Subprotocols(r), "permitd.revoke")
}

// asBroken turns a revocation, which asks a holder to stop, into the loss of the lease, for a client that does not
// understand "revoked". The permits stay taken all the same.
func asBroken(revoked *engine.Lease) engine.Event {
	return engine.Event{Lost: rules.EndBroken, Reason: revoked.RevokeReason, Semaphore: revoked.Permits[0].Semaphore}
}
