// Package redisnode keeps the state on a Redis server: a quorum.Node.
//
// The hash PREFIX:state has the state, and the node's record, which is what the node stores about itself. A reload, in
// which the leader copies its whole state to the node, collects in PREFIX:reload. Fields of the record begin with a
// dot; keys of the state must not. The scripts beside this file make all changes but that of distrustIfOutdated. The
// record has these fields, and three more that report.lua writes after a loss of data:
//
//	.promised  the node's vote: the term, the server's run at that time, and the permitd replica that may write
//	.last      term, number and clock of the last batch applied
//	.fields    how many fields the hash has; 0: something was lost
//	.durable   1 if every write was on disk before it was answered
//	.cluster   the cluster that the node belongs to
//	.left      run_id of the server, if a permitd replica has left it because its address moved
//
// The "run" is the server's incarnation: it changes when the process restarts or has been a Redis replica. A "promise"
// is the node's vote in an election. A node "remembers" if it has lost no data since its last batch.
//
// In cluster mode the keys are PREFIX:{TAG}:state and PREFIX:{TAG}:reload. After a failover or a moved slot another
// process has them, so the run in .promised differs and the node counts as one that lost data.
//
// The scripts also write at maxmemory, since elections and releases must go on. It is the leader that stops the state
// from growing. It asks Redis whether it would take a write (room.lua), because used_memory is always at the limit on a
// server that is also a cache. It asks with each poll, so a node can go a little over its limit.
package redisnode

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/permitd/permitd/engine/quorum"
)

// Config is what a Node needs. Zero fields take the default that their comment names.
type Config struct {
	// Addr is required, in one of these forms. rediss is for TLS; valkey and valkeys mean the same. The default port is
	// 6379, and 26379 for a Sentinel. The default hash tag is "permitd".
	//
	//	host:port
	//	redis://[[user]:password@]host[:port][/database]
	//	unix://[[user]:password@]/path[?db=database]
	//	redis+sentinel://[[user]:password@]host[:port]+host+host/master[/database][?sentinel_username=…&sentinel_password=…]
	//	redis+cluster://[[user]:password@]host[:port]+host+host[/hashtag]
	//
	// With TLS, the option skip_verify=true accepts any certificate, whatever CA says.
	//
	// Each form takes the option login_file=PATH in place of a password. The file has the password, or the user and
	// below it the password, in at most 64 KiB. It must be readable in New, and is read again for each connection. If
	// that fails or Redis refuses the login, the node tries the last one that Redis accepted, and its record warns.
	Addr string
	// Prefix begins all keys. It has 1 to 64 characters of A-Z a-z 0-9 . _ -, and may have colons between them, as in
	// "shop:prod". Some of them may be in braces, as in "{permitd}". That is a hash tag, which keeps the keys together
	// if one address has several shards behind it. It is refused in cluster mode, where Addr has the tag.
	// Default: "permitd".
	Prefix string
	// CA is a file of PEM certificates that may sign the server's, for rediss://. It is read for each connection.
	// Default: the system's certificates.
	CA string
	// Cert and Key are the PEM files of a client certificate and its key, for rediss://. They are read for each
	// connection. Default: no client certificate.
	Cert, Key string
	// Dialer opens the connections. Default: a net.Dialer.
	Dialer Dialer
}

// validPrefix does not bound the length, since compiling such an expression would take half a millisecond at each
// start.
var validPrefix = regexp.MustCompile(`^[\w.:-]*(\{[\w.:-]+\}[\w.:-]*)?$`)

// format1Keys matches a prefix that lies among the keys of release 0.1. There, the prefix "a" kept a semaphore called
// "state" under a:sem:1:state.
var format1Keys = regexp.MustCompile(`:(sem|reg|cool|gone):\d+(:|$)`)

// checkPrefix refuses a prefix that is malformed, or could share a key with another one. The keys PREFIX:state and
// PREFIX:reload differ for any two prefixes. The prefix a:{b} has the keys that the prefix a has in cluster mode, but
// Connect refuses a server of the other mode.
func checkPrefix(prefix string, inClusterMode bool) error {
	switch {
	case len(prefix) > 64 || !validPrefix.MatchString(prefix):
		return fmt.Errorf("invalid prefix %q: use 1 to 64 of A-Z a-z 0-9 . _ - :, "+
			"with at most one hash tag such as {permitd}, which must be closed and not empty", prefix)
	case slices.Contains(strings.Split(prefix, ":"), ""):
		return fmt.Errorf("invalid prefix %q: put colons only between words, as in shop:prod. "+
			"permitd adds the colon after the prefix", prefix)
	case format1Keys.MatchString(prefix):
		return fmt.Errorf("invalid prefix %q: release 0.1 has keys with %q in them, so choose another word there",
			prefix, format1Keys.FindString(prefix))
	case inClusterMode && strings.Contains(prefix, "{"):
		return fmt.Errorf("invalid prefix %q: redis+cluster:// has its hash tag in the URL, "+
			"so choose a prefix without braces", prefix)
	}
	return nil
}

// Node is a Redis server. It is safe for concurrent use.
type Node struct {
	*address
	state, reload string // state and reload are Redis keys.
	ca, cert, key string // ca, cert and key are paths of files.
	dialer        Dialer
	localIP       atomic.Value                  // localIP is a netip.Addr.
	hasAnswered   atomic.Bool                   // hasAnswered is set once a connection has worked.
	roots         atomic.Pointer[x509.CertPool] // roots has the certificates of ca, from when it was last readable.
	ids           atomic.Value                  // ids is a []string with the IDs of the Redis Cluster's members.
	hostHealth    atomic.Value                  // hostHealth is the last result of watchHosts.
	limits        atomic.Pointer[pieceLimits]   // limits bounds the size of reads and writes (pieces.go).
	history       *serverHistory                // history has the servers that have been this node (moved.go).
	// mayMove says that a server at the address has shown a sign of replication, so a failover may move the address.
	mayMove atomic.Bool
}

// New checks the configuration. It makes no connection yet. Errors never show a password.
func New(c Config) (*Node, error) {
	address, err := parseAddress(c.Addr)
	if err != nil {
		return nil, err
	}
	if address.loginPath != "" {
		if address.login.file, err = openLoginFile(address.loginPath, address.login); err != nil {
			return nil, err
		}
	}
	prefix := cmp.Or(c.Prefix, "permitd")
	if err := checkPrefix(prefix, address.mode == cluster); err != nil {
		return nil, err
	}
	if address.mode == cluster {
		prefix += ":{" + address.group + "}"
	}
	n := &Node{
		address: &address,
		state:   prefix + ":state",
		reload:  prefix + ":reload",
		ca:      c.CA,
		cert:    c.Cert,
		key:     c.Key,
		dialer:  c.Dialer,
		history: new(serverHistory),
	}
	if n.dialer == nil {
		n.dialer = new(net.Dialer)
	}
	if err := n.readRoots(); err != nil {
		return nil, err
	}
	if _, err := n.certificate(); err != nil {
		return nil, err
	}
	return n, nil
}

// Name is host:port or the socket's path, and /database unless that is 0. For Sentinels and a cluster it has their
// sorted hosts with + between, and /master or /hashtag.
func (n *Node) Name() string { return n.name() }

// Location says where on its server the node is: the database and the key. A move uses it to tell the node from a copy
// beside it.
func (n *Node) Location() string { return fmt.Sprint(n.db, " ", n.state) }

// FailsOver reports whether the node is behind Sentinel or in cluster mode. A partition can leave it with two masters.
func (n *Node) FailsOver() bool { return n.mode != standalone }

// SkipsVerify reports whether the node's address has skip_verify=true, so that anybody on the network path can pose as
// the server.
func (n *Node) SkipsVerify() bool { return n.skipVerify }

// Connect connects to the server, and checks that it is fit for permitd and that the user has all rights. If not, the
// error is a quorum.ErrInvalidNode.
func (n *Node) Connect(ctx context.Context) (quorum.Conn, error) {
	addr, err := n.lookup(ctx)
	if err != nil {
		return nil, err
	}
	var c quorum.Conn
	err = n.login.try(addr, func(as login) (err error) {
		c, err = n.connect(ctx, addr, as)
		return err
	})
	if err != nil && n.FailsOver() {
		if errors.Is(err, quorum.ErrInvalidNode) {
			return nil, fmt.Errorf("its master %s: %w", addr, err)
		}
		// The error is not wrapped, because people would then be shown only the system error in it.
		return nil, fmt.Errorf("its master %s: %s", addr, err.Error())
	}
	return c, err
}

// connect connects to the server at addr with the given login. It starts the goroutines that notice when another server
// becomes the node.
func (n *Node) connect(ctx context.Context, addr string, as login) (quorum.Conn, error) {
	d := dialer{node: n}
	wire, err := d.dial(ctx, addr)
	if err != nil {
		return nil, d.explain(err)
	}
	client := clientOn(wire, options(addr, as, n.db))
	watchCtx, stop := context.WithCancel(context.Background())
	c := &conn{node: n, addr: addr, socket: wire, client: client, redis: client.Conn(), stop: stop, scale: 1}
	if err := c.prepare(ctx); err != nil {
		_ = c.Close() // The error of prepare is the one to report.
		return nil, d.explain(err)
	}
	n.hasAnswered.Store(true)
	if n.mode == standalone {
		c.watching.Go(func() { c.watchAddress(watchCtx) })
	}
	if n.mode == sentinel {
		c.watching.Go(func() { c.watchSentinels(watchCtx) })
	}
	if n.mode == cluster {
		// The members have not confirmed this server until watchHosts has asked them.
		c.unansweredHosts.Store("its listed members")
	}
	if n.FailsOver() {
		c.watching.Go(func() { c.watchHosts(watchCtx) })
	}
	return c, nil
}
