// Package redisnode keeps the state on a Redis server: a quorum.Node.
//
// The hash PREFIX:state has the state and the node's record, PREFIX:reload a reload that is not complete yet. Fields of the
// record begin with a dot; keys of the state must not. All changes are made by the scripts beside this file:
//
//	.promised  term, run of the server and replica: who may write here, and when that was promised
//	.last      term, number and clock of the last batch applied
//	.fields    how many fields the hash has; 0: something was lost
//	.durable   1 if every write was on disk before it was answered
//	.cluster   the cluster that the node belongs to
//
// The scripts also write at maxmemory, since elections and releases must go on. It is the leader that stops the state from growing.
package redisnode

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/permitd/permitd/engine/quorum"
)

// Config is what a Node needs. Zero fields take the default that their comment names.
type Config struct {
	// Addr is host:port or redis://[[user]:password@]host[:port][/database], with rediss:// for TLS; required. The default port is 6379.
	Addr      string
	Prefix    string // of all keys, 1 to 64 of A-Z a-z 0-9 . _ -; "permitd"
	CA        string // a file of PEM certificates that may sign the server's, for rediss://; those of the system
	Cert, Key string // PEM files of a client certificate and its key, for rediss://, read for each connection; none
	Dialer    Dialer // a net.Dialer
}

var prefixes = regexp.MustCompile(`^[A-Za-z0-9._-]+$`) // a bound in it would take half a millisecond at each start

// Node is a Redis server. It is safe for concurrent use.
type Node struct {
	name          string
	options       redis.Options
	state, reload string // keys
	cert, key     string // files
	dialer        Dialer
	localIP       atomic.Value // a netip.Addr
}

// New checks the configuration. It makes no connection yet. Errors never show a password.
func New(c Config) (*Node, error) {
	options, err := parse(c.Addr)
	if err != nil {
		return nil, err
	}
	prefix := cmp.Or(c.Prefix, "permitd")
	if len(prefix) > 64 || !prefixes.MatchString(prefix) {
		return nil, fmt.Errorf("invalid prefix %q: use 1 to 64 of A-Z a-z 0-9 . _ -", prefix)
	}
	if c.CA != "" && options.TLSConfig != nil {
		pem, err := os.ReadFile(c.CA)
		if err != nil {
			return nil, fmt.Errorf("certificates of Redis: %w", err)
		}
		options.TLSConfig.RootCAs = x509.NewCertPool()
		if !options.TLSConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("no PEM certificate in %s", c.CA)
		}
	}
	name := options.Addr
	if options.DB != 0 {
		name += "/" + strconv.Itoa(options.DB)
	}
	n := &Node{name: name, options: options, state: prefix + ":state", reload: prefix + ":reload", cert: c.Cert, key: c.Key, dialer: c.Dialer}
	if n.dialer == nil {
		n.dialer = new(net.Dialer)
	}
	if _, err := n.certificate(); err != nil {
		return nil, err
	}
	return n, nil
}

// parse reads an address. Nothing is retried.
func parse(addr string) (redis.Options, error) {
	url := addr
	if !strings.Contains(addr, "://") {
		url = "redis://" + addr
	}
	o, err := redis.ParseURL(url)
	if err != nil || addr == "" || o.Network != "tcp" || strings.ContainsAny(addr, "?#") || strings.ContainsAny(o.Addr, `=,;"`) {
		// No part of it is shown: in a malformed address any part may be the password.
		return redis.Options{}, errors.New("invalid Redis address: want host:port or redis://[[user]:password@]host[:port][/database]; " +
			`escape special characters of the password, such as / as %2F, " as %22 and a comma as %2C`)
	}
	return redis.Options{
		Addr: o.Addr, Username: o.Username, Password: o.Password, DB: o.DB, TLSConfig: o.TLSConfig,
		MaxRetries: -1, DialerRetries: 1, PoolSize: 1, PipelinePoolSize: -1,
		ReadTimeout: -2, WriteTimeout: -2, // no deadlines: see conn.closeAfter
		Protocol: 2, DisableIdentity: true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}, nil
}

// Name is host:port, and /database unless that is 0.
func (n *Node) Name() string { return n.name }

// Connect connects to the server, and checks that it is fit for permitd and that the user has all rights. If not, the error
// is a quorum.ErrInvalidNode.
func (n *Node) Connect(ctx context.Context) (quorum.Conn, error) {
	d := dialer{node: n}
	wire, err := d.dial(ctx)
	if err != nil {
		return nil, d.explain(err)
	}
	options := n.options
	var dialed atomic.Bool
	options.Dialer = func(context.Context, string, string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, net.ErrClosed // never a second connection in place of the first
		}
		return wire, nil
	}
	client := redis.NewClient(&options)
	c := &conn{node: n, wire: wire, client: client, redis: client.Conn(), scale: 1}
	if err := c.prepare(ctx); err != nil {
		_ = c.Close() // it is of no use anyway
		return nil, d.explain(err)
	}
	return c, nil
}
