package httpx

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
)

// This file finds the address of a client behind trusted proxies. The server, the proxy and the middleware all use it,
// so that one list of proxies means the same to each.

// ParseTrustedProxies reads IP addresses and CIDR ranges, and ignores spaces around them. The error quotes the first
// text that is neither.
func ParseTrustedProxies(texts []string) (proxies []netip.Prefix, err error) {
	for _, text := range texts {
		text = strings.TrimSpace(text)
		prefix, err := netip.ParsePrefix(text)
		if address, addressErr := netip.ParseAddr(text); addressErr == nil {
			prefix = netip.PrefixFrom(address, address.BitLen())
		} else if err != nil {
			return nil, fmt.Errorf("%q is neither an address nor a CIDR", text)
		}
		prefix = prefix.Masked()
		// ClientAddress reads a caller at ::ffff:10.0.0.1 as 10.0.0.1, so only the IPv4 form can match.
		if prefix.Addr().Is4In6() {
			const mappingBits = 96
			prefix = netip.PrefixFrom(prefix.Addr().Unmap(), prefix.Bits()-mappingBits)
		}
		proxies = append(proxies, prefix)
	}
	return proxies, nil
}

// ClientAddress returns the address that a request came from, without the port. A client can write the beginning of
// X-Forwarded-For itself. So this starts at RemoteAddr, and steps back through the header only while it is at a trusted
// proxy and the next entry is an address. A RemoteAddr that is no IP address is returned as it is.
func ClientAddress(r *http.Request, proxies []netip.Prefix) string {
	address, ok := parseAddress(r.RemoteAddr)
	if !ok {
		return r.RemoteAddr
	}
	if len(proxies) == 0 {
		return address.String()
	}
	hops := strings.Split(strings.Join(r.Header["X-Forwarded-For"], ","), ",")
	for _, hop := range slices.Backward(hops) {
		trusted := slices.ContainsFunc(proxies, func(p netip.Prefix) bool { return p.Contains(address) })
		before, ok := parseAddress(strings.TrimSpace(hop))
		if !trusted || !ok {
			break
		}
		address = before
	}
	return address.String()
}

// ClientNetwork returns the /64 of a subscriber's IPv6 address, because one subscriber owns all of that. For an IPv4
// address, also a mapped one, it returns that address. Any other text is no subscriber's, and ok is false. That includes
// IDs that only look like addresses, such as 7::42, the hosts in fe80::/64, and NAT64, whose one network 64:ff9b::/96
// has all IPv4 callers.
func ClientNetwork(text string) (network string, ok bool) {
	address, err := netip.ParseAddr(text)
	if err != nil {
		return "", false
	}
	if address.Unmap().Is4() {
		return address.Unmap().String(), true
	}
	if b := address.As16(); b[0] < 0x20 || [6]byte(b[2:8]) == [6]byte{} {
		return "", false
	}
	return netip.PrefixFrom(address, 64).Masked().String(), true
}

// IsForwardedFromElsewhere reports whether a proxy's header names a caller that is not at a loopback address. Every
// entry counts, because the caller can write the first ones itself. So does a hidden address, such as for=unknown.
func IsForwardedFromElsewhere(r *http.Request) bool {
	isSeparator := func(c rune) bool { return strings.ContainsRune(",; \t", c) }
	for _, header := range []string{"X-Forwarded-For", "X-Real-Ip", "Forwarded"} {
		for _, entry := range strings.FieldsFunc(strings.Join(r.Header[header], ","), isSeparator) {
			caller, hasFor := strings.CutPrefix(strings.ToLower(entry), "for=")
			namesCaller := hasFor || header != "Forwarded" // That header also has by=, host= and proto=.
			address, _ := parseAddress(strings.Trim(caller, `"`))
			if namesCaller && !address.IsLoopback() {
				return true
			}
		}
	}
	return false
}

// parseAddress reads an address with or without a port.
func parseAddress(text string) (netip.Addr, bool) {
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		return withPort.Addr().Unmap(), true
	}
	address, err := netip.ParseAddr(strings.Trim(text, "[]"))
	return address.Unmap(), err == nil
}
