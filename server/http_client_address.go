package server

import (
	"net/http"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/clientaddr"
)

// holderOf returns who asks and from where, as lists of leases show it.
func (s *Server) holderOf(r *http.Request, who *principal, via string) engine.Holder {
	return engine.Holder{Principal: who.Name, Realm: who.Realm, Address: s.addressOf(r, who), Via: via}
}

// addressOf returns the address that a request came from, without the port.
func (s *Server) addressOf(r *http.Request, who *principal) string {
	if who.Address != "" {
		return who.Address
	}
	return clientaddr.Of(r, s.cfg.TrustedProxies)
}
