package redisnode

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

// This file parses Config.Addr. An address may contain a password, which no error may show.

// The ways to find Redis. They are Redis's names for its modes, and the last two end a URL's scheme.
const (
	standalone = "standalone"
	sentinel   = "sentinel"
	cluster    = "cluster"
)

// address is a parsed Config.Addr.
type address struct {
	mode    string
	network string
	hosts   []string // hosts has the address of Redis, or the hosts to ask for it, sorted.
	group   string   // group is the name of the Sentinels' master, or the hash tag.
	db      int
	tls     bool

	skipVerify bool
	loginPath  string // loginPath is the option login_file.

	login, sentinelLogin login
}

var (
	schemes     = map[string]string{"redis": "redis", "rediss": "rediss", "valkey": "redis", "valkeys": "rediss"}
	groupNames  = regexp.MustCompile(`^[\w.:-]+$`)
	optionNames = regexp.MustCompile(`^[\w.-]{1,64}$`)
	endsInPort  = regexp.MustCompile(`:\d+$`)
	socketURLs  = regexp.MustCompile(`^([^/?#]*@)?/[^?#;,"\s]+(\?db=\d+)?$`)
	// overlongPath matches a login_file that includes the next URL or a password, because a separator is missing. An
	// error about that file would show the password.
	overlongPath = regexp.MustCompile(`://|password=`)
)

// parseAddress reads an address with its options. Its error names an unknown option only where that cannot be part of a
// password.
func parseAddress(text string) (address, error) {
	base, query, hasQuery := strings.Cut(text, "?")
	a, err := parseLocation(base)
	if err != nil || !hasQuery {
		return a, err
	}
	// With an @ after it, the ? may be an unescaped character of the password.
	mayBePassword := strings.Contains(query, "@")
	skipVerify := false
	loginPath := ""
	var others []string // others has the options that parseLocation reads or refuses.
	for option := range strings.SplitSeq(query, "&") {
		name, value, _ := strings.Cut(option, "=")
		switch {
		case name == "skip_verify":
			skipVerify, err = strconv.ParseBool(cmp.Or(value, "false"))
			if err != nil || !a.tls {
				return a, errors.New("invalid Redis address: skip_verify must be true or false, and needs rediss://")
			}
		case name == "login_file":
			path, err := url.PathUnescape(value)
			if err != nil || path == "" || loginPath != "" || overlongPath.MatchString(value) {
				return a, errors.New("invalid Redis address: login_file takes one path, in which % is written as %25; " +
					"join options with &, and nodes with a comma")
			}
			loginPath = path
		case slices.Contains(a.knownOptions(), name), mayBePassword, !optionNames.MatchString(name):
			others = append(others, option)
			// A password may go on after an &.
			mayBePassword = mayBePassword || (name != "db" && name != "sentinel_username")
		default:
			return a, fmt.Errorf("invalid Redis address: unknown option %s (known: %s)",
				name, strings.Join(a.knownOptions(), ", "))
		}
	}
	if others != nil {
		a, err = parseLocation(base + "?" + strings.Join(others, "&"))
	}
	a.skipVerify = skipVerify
	a.loginPath = loginPath
	return a, err
}

func (a *address) knownOptions() []string {
	switch {
	case a.network == "unix":
		return []string{"db", "login_file"}
	case a.mode == sentinel:
		return []string{"login_file", "sentinel_username", "sentinel_password", "skip_verify"}
	}
	return []string{"login_file", "skip_verify"}
}

// parseLocation reads an address without login_file and skip_verify. It shows no part of the text in its error: in a
// malformed address any part may be the password.
func parseLocation(text string) (a address, _ error) {
	scheme, rest, ok := strings.Cut(text, "://")
	if !ok {
		scheme, rest = "redis", text
	}
	scheme, mode, _ := strings.Cut(strings.ToLower(scheme), "+")
	a.mode = cmp.Or(mode, standalone)
	var want string
	switch {
	case scheme == "unix" && mode == "":
		want = "unix://[[user]:password@]/path[?db=database]"
		ok = socketURLs.MatchString(rest) && a.addHost(text)
	case schemes[scheme] == "" || (mode != "" && mode != sentinel && mode != cluster):
		return a, errors.New("invalid Redis address: want host:port, or a URL that begins with redis://, rediss://, valkey://, valkeys://, " +
			"unix://, redis+sentinel:// or redis+cluster://")
	case mode == sentinel:
		want = "redis+sentinel://[[user]:password@]host[:port]+host+host/master[/database][?sentinel_username=…&sentinel_password=…]"
		ok = a.parseGroup(schemes[scheme], rest)
	case mode == cluster:
		want = "redis+cluster://[[user]:password@]host[:port]+host+host[/hashtag]"
		ok = a.parseGroup(schemes[scheme], rest)
	default:
		want = "host:port or redis://[[user]:password@]host[:port][/database]"
		ok = text != "" && !strings.ContainsAny(rest, "?#") && a.addHost(schemes[scheme]+"://"+rest)
	}
	if !ok {
		return a, fmt.Errorf(`invalid Redis address: want %s; escape special characters of the password, such as / as %%2F, " as %%22 and a comma as %%2C`, want)
	}
	return a, nil
}

// addHost reads the URL of one Redis, and reports whether it is valid.
func (a *address) addHost(text string) bool {
	o, err := redis.ParseURL(text)
	if err != nil || strings.ContainsAny(o.Addr, `=,;"`) || slices.Contains(a.hosts, o.Addr) {
		return false
	}
	a.network = o.Network
	a.hosts = append(a.hosts, o.Addr)
	a.db = o.DB
	a.tls = o.TLSConfig != nil
	a.login = login{user: o.Username, password: o.Password}
	return true
}

// parseGroup reads a URL of Sentinels or a cluster without its scheme, such as "user:secret@a+b+c/main/2", and reports
// whether it is valid. Commas separate nodes, so + separates the hosts of one node.
func (a *address) parseGroup(scheme, text string) bool {
	rest, query, _ := strings.Cut(text, "?")
	authority, path, _ := strings.Cut(rest, "/")
	group, db, _ := strings.Cut(path, "/")
	hostsAt := strings.LastIndex(authority, "@") + 1
	credentials, hosts := authority[:hostsAt], authority[hostsAt:]
	for host := range strings.SplitSeq(hosts, "+") {
		if host != "" && a.mode == sentinel && !endsInPort.MatchString(host) {
			host += ":26379"
		}
		if host == "" || strings.Contains(text, "#") || !a.addHost(scheme+"://"+credentials+host+"/"+db) {
			return false
		}
	}
	slices.Sort(a.hosts)
	if a.mode == cluster {
		a.group = cmp.Or(group, "permitd")
		return groupNames.MatchString(a.group) && db == "" && query == ""
	}
	// A + in a password does not stand for a space.
	values, err := url.ParseQuery(strings.ReplaceAll(query, "+", "%2B"))
	a.group = group
	a.sentinelLogin = login{user: values.Get("sentinel_username"), password: values.Get("sentinel_password")}
	for key, list := range values {
		known := key == "sentinel_username" || key == "sentinel_password"
		if !known || len(list) > 1 || a.sentinelLogin == (login{}) {
			return false
		}
	}
	return err == nil && groupNames.MatchString(group)
}

func (a *address) name() string {
	name := strings.Join(a.hosts, "+")
	if a.group != "" {
		name += "/" + a.group
	}
	if a.db != 0 {
		name += "/" + strconv.Itoa(a.db)
	}
	return name
}
