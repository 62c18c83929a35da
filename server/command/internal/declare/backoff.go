package declare

import (
	"context"
	"net/http"
	"time"

	"github.com/permitd/permitd/server/client"
)

// The pauses of one call add up to 64 s, which outlasts a limit that is counted by the minute.
const (
	backoffFirst   = 125 * time.Millisecond
	backoffMax     = 4 * time.Second
	backoffRetries = 20
	// backoffWarnAt is the attempt at which the user is told of the wait, after about 4 s.
	backoffWarnAt = 6
)

// backoff repeats the calls of one import that a proxy has answered with 429. They have not reached permitd, so that is
// also safe for changes. It is not safe for concurrent use.
type backoff struct {
	warn func(string)
	// exhausted says that a call has used up its retries. Later calls do not wait again.
	exhausted bool
}

// retry is a clienthooks.Retry.
func (b *backoff) retry(ctx context.Context, err error, attempt int) bool {
	b.exhausted = b.exhausted || attempt > backoffRetries
	if b.exhausted || !isProxyRateLimit(err) {
		return false
	}
	if attempt == backoffWarnAt {
		b.warn("a proxy answers 429 Too Many Requests; retrying for up to a minute")
	}
	select {
	case <-time.After(min(backoffFirst<<(attempt-1), backoffMax)):
		return true
	case <-ctx.Done():
		return false
	}
}

// isProxyRateLimit reports whether err is a 429 that is not permitd's. The client calls such answers "unexpected".
func isProxyRateLimit(err error) bool {
	p := problemOf(err)
	return p.Status == http.StatusTooManyRequests && p.Kind == client.KindUnexpected
}
