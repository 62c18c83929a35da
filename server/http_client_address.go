package server

import (
	"net/http"
	"net/netip"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/clientaddr"
)

// trustedProxies lists the proxies whose X-Forwarded-For header gives the client's address.
type trustedProxies []netip.Prefix

// holderOf returns who asks and from where, as lists of leases show it.
func (t trustedProxies) holderOf(r *http.Request, who *auth.Principal, via string) engine.Holder {
	return engine.Holder{Principal: who.Name, Realm: who.Realm, Address: t.addressOf(r, who), Via: via}
}

// addressOf returns the address that a request came from, without the port.
func (t trustedProxies) addressOf(r *http.Request, who *auth.Principal) string {
	if who.Address != "" {
		return who.Address
	}
	return clientaddr.Of(r, t)
}
