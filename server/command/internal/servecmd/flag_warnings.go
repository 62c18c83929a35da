package servecmd

import (
	"fmt"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
)

// Some values of flags are valid, but cannot do what their author meant. For example, --allow-host .example.com matches
// no request. Such a value gets only a warning, because a refusal would stop a running server at its next restart.
// A value that makes the server less safe, or changes its store, is refused in validate.

// hostName matches a name or an IPv4 address as clients send it, without a final dot.
var hostName = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)

// flagWarnings returns a text for each value that has no effect. listenAt is where the server listens.
func (s *serveOptions) flagWarnings(listenAt netip.AddrPort, proxies []netip.Prefix) (warnings []string) {
	warnIf := func(doubtful bool, format string, args ...any) {
		if doubtful {
			warnings = append(warnings, fmt.Sprintf(format, args...))
		}
	}
	for _, name := range s.emptyLists {
		warnings = append(warnings, "--"+name+" is empty")
	}
	for _, host := range s.hosts {
		warnIf(!hostName.MatchString(host),
			"--allow-host %q matches no request: give a whole name in ASCII, without a dot at either end", host)
	}
	for _, origin := range s.origins {
		u, err := url.Parse(origin)
		warnIf(err == nil && strings.HasPrefix(u.Scheme, "http") && !hasValidHost(u),
			"--allow-origin %q matches no page: give what location.origin shows in the browser", origin)
	}
	for _, proxy := range proxies {
		warnIf(proxy.IsSingleIP() && proxy.Addr().IsUnspecified(),
			"--trusted-proxies %s matches no proxy: give the address from which your proxy connects", proxy.Addr())
	}
	listenIP := listenAt.Addr()
	isLocal := func(proxy netip.Prefix) bool {
		return proxy.Contains(listenIP) || (proxy.Addr().IsLoopback() && proxy.Addr().Is4() == listenIP.Is4())
	}
	warnIf(len(proxies) > 0 && listenIP.IsLoopback() && !slices.ContainsFunc(proxies, isLocal),
		"--trusted-proxies lacks %s, although the server listens only there: add it, or change --listen", listenIP)
	// Other servers call a name without a port at the default port of HTTP or HTTPS.
	defaultPort := uint16(80)
	if s.tlsCert != "" {
		defaultPort = 443
	}
	warnIf(s.advertise != "" && !isDialable(s.advertise, listenAt.Port() == defaultPort),
		"--advertise %q does not say where other servers reach this one: give its host:port or its IP address",
		s.advertise)
	warnIf(s.oldServersStopped && len(s.redis) == 0, "--old-servers-stopped has no effect without --redis")
	return warnings
}

// emptyLists returns the flags that were given an empty list, as by an unset variable of a script. cli.WarnOfFlags
// covers the flags that have one value.
func emptyLists(flags *pflag.FlagSet) (names []string) {
	flags.Visit(func(f *pflag.Flag) {
		if list, ok := f.Value.(pflag.SliceValue); ok && strings.Join(list.GetSlice(), "") == "" {
			names = append(names, f.Name)
		}
	})
	return names
}

// hasValidHost reports whether a URL has a host name or an IP address, and either no port or one from 1 to 65535.
func hasValidHost(u *url.URL) bool {
	_, ipErr := netip.ParseAddr(u.Hostname())
	if ipErr != nil && !hostName.MatchString(strings.TrimSuffix(u.Hostname(), ".")) {
		return false
	}
	if u.Port() == "" {
		return !strings.HasSuffix(u.Host, ":")
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	return err == nil && port > 0
}

// isDialable reports whether a value of --advertise is the IP address of one machine, or such a host with a port.
// With portOptional, the host is enough.
func isDialable(address string, portOptional bool) bool {
	if ip, err := netip.ParseAddr(address); err == nil {
		return !ip.IsUnspecified()
	}
	u, err := url.Parse("//" + address)
	if err != nil {
		return false
	}
	ip, _ := netip.ParseAddr(u.Hostname()) // A name gives the zero Addr, which does not count as unspecified.
	return hasValidHost(u) && (portOptional || u.Port() != "") && !ip.IsUnspecified()
}
