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

// The ways to find a server. They are Redis's names for its modes, and the last two end a URL's scheme.
const (
	standalone = "standalone"
	sentinel   = "sentinel"
	cluster    = "cluster"
)

// address is a parsed Config.Addr.
type address struct {
	mode    string
	network string
	hosts   []string // hosts has the server, or the hosts to ask for it, sorted.
	group   string   // group is the name of the Sentinels' master, or the hash tag.
	db      int
	tls     bool

	login, sentinelLogin login
}

type login struct{ user, password string }

var (
	schemes    = map[string]string{"redis": "redis", "rediss": "rediss", "valkey": "redis", "valkeys": "rediss"}
	groupNames = regexp.MustCompile(`^[\w.:-]+$`)
	endsInPort = regexp.MustCompile(`:\d+$`)
	socketURLs = regexp.MustCompile(`^([^/?#]*@)?/[^?#;,"\s]+(\?db=\d+)?$`)
)

// parseAddress shows no part of the text in its error: in a malformed address any part may be the password.
func parseAddress(text string) (a address, _ error) {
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

// addHost reads the URL of one server, and reports whether it is valid.
func (a *address) addHost(text string) bool {
	o, err := redis.ParseURL(text)
	if err != nil || strings.ContainsAny(o.Addr, `=,;"`) || slices.Contains(a.hosts, o.Addr) {
		return false
	}
	a.network = o.Network
	a.hosts = append(a.hosts, o.Addr)
	a.db = o.DB
	a.tls = o.TLSConfig != nil
	a.login = login{o.Username, o.Password}
	return true
}

// parseGroup reads what follows the scheme of Sentinels or a cluster. Commas separate nodes, so + separates these hosts.
func (a *address) parseGroup(scheme, text string) bool {
	rest, query, _ := strings.Cut(text, "?")
	authority, path, _ := strings.Cut(rest, "/")
	group, db, _ := strings.Cut(path, "/")
	hostsAt := strings.LastIndex(authority, "@") + 1
	for host := range strings.SplitSeq(authority[hostsAt:], "+") {
		if host != "" && a.mode == sentinel && !endsInPort.MatchString(host) {
			host += ":26379"
		}
		if host == "" || strings.Contains(text, "#") || !a.addHost(scheme+"://"+authority[:hostsAt]+host+"/"+db) {
			return false
		}
	}
	slices.Sort(a.hosts)
	if a.mode == cluster {
		a.group = cmp.Or(group, "permitd")
		return groupNames.MatchString(a.group) && db == "" && query == ""
	}
	values, err := url.ParseQuery(strings.ReplaceAll(query, "+", "%2B")) // in a password it is no space
	a.group = group
	a.sentinelLogin = login{values.Get("sentinel_username"), values.Get("sentinel_password")}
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
