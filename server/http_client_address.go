package server

import (
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine"
)

// holder says who asks and from where, for people.
func (s *Server) holder(r *http.Request, who *principal, via string) engine.Holder {
	return engine.Holder{Principal: who.Name, Realm: who.Realm, Address: s.addressOf(r, who), Via: via}
}

// addressOf returns the address that a request came from, without the port. Of X-Forwarded-For it believes only what
// trusted proxies added, since the client can write the beginning of the header itself.
func (s *Server) addressOf(r *http.Request, who *principal) string {
	if who.Address != "" {
		return who.Address
	}
	address, ok := parseAddress(r.RemoteAddr)
	if !ok {
		return r.RemoteAddr
	}
	if len(s.cfg.TrustedProxies) == 0 {
		return address.String()
	}
	hops := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for _, hop := range slices.Backward(hops) {
		trusted := slices.ContainsFunc(s.cfg.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(address) })
		before, ok := parseAddress(strings.TrimSpace(hop))
		if !trusted || !ok {
			break
		}
		address = before
	}
	return address.String()
}

// parseAddress reads an address with or without a port.
func parseAddress(text string) (netip.Addr, bool) {
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		return withPort.Addr().Unmap(), true
	}
	address, err := netip.ParseAddr(strings.Trim(text, "[]"))
	return address.Unmap(), err == nil
}
