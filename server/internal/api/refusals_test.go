package api

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/semaphore"
)

// The header has jitter, so each case gives the range of all its values.
func TestTheHeaderIsShortForALoneCallerAndSpreadsAFlood(t *testing.T) {
	t.Parallel()
	const turn, cautious = 120 * time.Millisecond, 5 * time.Second
	for _, c := range []struct {
		name                string
		refusal             semaphore.Refusal
		wantLeast, wantMost int
	}{
		{"a lone caller", semaphore.Refusal{RetryAfter: turn}, 1, 1},
		{"one of a flood", semaphore.Refusal{RetryAfter: turn, CautiousRetryAfter: cautious}, 3, 7},
		{"a poller", semaphore.Refusal{RetryAfter: turn, CautiousRetryAfter: cautious, Stay: 10 * time.Second}, 3, 5},
	} {
		p := NoPermit(&engine.Refusal{Refusal: c.refusal})
		if p.RetryAfterMS != turn.Milliseconds() {
			t.Errorf("%s: got retry_after_ms %d, want %d", c.name, p.RetryAfterMS, turn.Milliseconds())
		}
		least, most := p.RetryAfter(), 0
		for range 1000 {
			seconds := p.RetryAfter()
			least, most = min(least, seconds), max(most, seconds)
		}
		if least != c.wantLeast || most != c.wantMost {
			t.Errorf("%s: got Retry-After from %d to %d, want from %d to %d",
				c.name, least, most, c.wantLeast, c.wantMost)
		}
	}
}
