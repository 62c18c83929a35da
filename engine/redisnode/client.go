package redisnode

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// clientTimeout bounds each step of a client from NewClient.
const clientTimeout = 30 * time.Second

// NewClient returns a plain client with the node's address, credentials and certificates, for keys that are not part of
// the state, such as those of an earlier storage format. Commands time out after 30 s and are not retried. The caller
// closes it.
func (n *Node) NewClient() *redis.Client {
	o := options(n.hosts[0], n.login, n.db)
	// After PoolSize failed dials, go-redis keeps dialling in the background. With 2, one failure does not start that.
	o.PoolSize = 2
	o.ReadTimeout = clientTimeout
	o.WriteTimeout = clientTimeout
	o.ContextTimeoutEnabled = true
	if n.login.file != nil {
		o.CredentialsProviderContext = n.findLogin
	}
	o.Dialer = func(ctx context.Context, _, _ string) (net.Conn, error) {
		addr, err := n.lookup(ctx)
		if err != nil {
			return nil, &net.OpError{Op: "lookup", Net: n.network, Err: err}
		}
		d := dialer{node: n}
		wire, err := d.dial(ctx, addr)
		if err != nil {
			return nil, &net.OpError{Op: "connect to " + addr, Err: d.explain(err)}
		}
		return wire, nil
	}
	return redis.NewClient(o)
}

// findLogin returns the login that Redis accepts now. go-redis tries only one for each connection.
func (n *Node) findLogin(ctx context.Context) (user, password string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	addr, err := n.lookup(ctx)
	if err == nil {
		err = n.login.try(addr, func(as login) error {
			user, password = as.user, as.password
			readState := func(c *redis.Client) error { return c.HLen(ctx, n.stateKey).Err() }
			return explain(n.queryOnce(ctx, addr, as, readState))
		})
	}
	if err != nil {
		return "", "", &net.OpError{Op: "log in", Net: n.network, Err: err}
	}
	return user, password, nil
}

// options returns the options of a client that retries nothing. The caller must add a Dialer.
func options(addr string, as login, db int) *redis.Options {
	if as.user != "" && as.password == "" {
		as.password = "none" // go-redis logs in only with a password, and a user with nopass accepts any
	}
	// go-redis gives these numbers a special meaning.
	const (
		disabled   = -1
		noDeadline = -2
	)
	return &redis.Options{
		Addr: addr, Username: as.user, Password: as.password, DB: db,
		MaxRetries: disabled, DialerRetries: 1, PoolSize: 1, PipelinePoolSize: disabled,
		ReadTimeout: noDeadline, WriteTimeout: noDeadline, // conn.closeAfter ends a call that takes too long.
		Protocol: 2, DisableIdentity: true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}
}

// clientOn returns a client that uses the connection wire, and never reconnects.
func clientOn(wire net.Conn, o *redis.Options) *redis.Client {
	var dialed atomic.Bool
	o.Dialer = func(context.Context, string, string) (net.Conn, error) {
		if dialed.Swap(true) {
			return nil, net.ErrClosed
		}
		return wire, nil
	}
	return redis.NewClient(o)
}
