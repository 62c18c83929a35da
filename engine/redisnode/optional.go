package redisnode

import (
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// The manual lets a Redis user lack CONFIG GET and CLUSTER NODES. Redis counts each denial, and people alert on that
// count. So a command that was refused is sent again only after a while, in case somebody has allowed it.

const askAgainAfter = time.Minute

// optionalCommand remembers when Redis last refused a command. It is safe for concurrent use.
type optionalCommand struct{ refusedAt atomic.Pointer[time.Time] }

func (o *optionalCommand) mayAsk() bool {
	at := o.refusedAt.Load()
	return at == nil || time.Since(*at) >= askAgainAfter
}

// note takes the command's error, which may be nil.
func (o *optionalCommand) note(err error) {
	if redis.HasErrorPrefix(err, "NOPERM") || redis.HasErrorPrefix(err, "unknown command") {
		o.refusedAt.Store(new(time.Now()))
	}
}
