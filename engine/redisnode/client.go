package redisnode

import (
	"context"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

// NewClient returns a plain client with the node's address, credentials and certificates, for keys that are not part of the
// state, such as those of an earlier storage format. Commands time out after 30 s and are not retried. The caller closes it.
func (n *Node) NewClient() *redis.Client {
	options := n.options
	options.PoolSize = 2 // after as many failed dials, go-redis keeps dialling in the background
	options.ReadTimeout, options.WriteTimeout, options.ContextTimeoutEnabled = 30*time.Second, 30*time.Second, true
	options.Dialer = func(ctx context.Context, _, _ string) (net.Conn, error) { return (&dialer{node: n}).dial(ctx) }
	return redis.NewClient(&options)
}
