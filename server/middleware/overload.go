package middleware

// This file has Config.OverloadHold. Say the limit is 32, and the backend can take 8 calls at once. It refuses 24
// calls, and their permits are kept, so 8 are left. Each permit that comes back tries one more call. If that is refused
// too, the permit is kept again. The hold is random, because permits that came back together would fail together.

import (
	"math/rand/v2"
	"time"

	"github.com/permitd/permitd/server/internal/exchange"
)

// EndOverloadHolds frees the permits that OverloadHold keeps, and keeps no more. It does not shorten AbortGrace. Call
// it as the HTTP server's shutdown begins, as with RegisterOnShutdown, because waiting requests may need those permits.
func (l *Limiter) EndOverloadHolds() { l.endHolds() }

// KeptPermits returns how many permits OverloadHold keeps now. It counts those of Config.Semaphore, and places under
// the local limit.
func (l *Limiter) KeptPermits() int { return int(l.kept.Load()) }

// keepsPermit reports whether a request that has ended keeps its permit because of an overload.
func (l *Limiter) keepsPermit(s *requestState, w *responseWriter) bool {
	enabled := l.cfg.OverloadHold > 0 && !l.cfg.DryRun && l.holds.Err() == nil
	if !enabled || s.exchange.Permit == nil {
		return false
	}
	select {
	case <-w.begun:
	default:
		return false
	}
	// The proxy has written this response itself. Only its timeout says something about the upstream's load.
	if s.unsent() || s.exchange.Result == exchange.Failed {
		return s.exchange.TimedOut
	}
	return isOverload(w.status)
}

// keepThenRelease releases a request's permit after a random time, or when the lease or all holds end.
func (l *Limiter) keepThenRelease(s *requestState) {
	// The lease refers to the request's state, which must not keep the body and the connection in memory.
	s.request = nil
	s.body = nil
	permits := s.permits()
	kept := l.kept.Add(permits)
	l.warn(s, "the upstream is overloaded, so the permits of refused requests are kept for a while",
		"kept", kept, "for_up_to", l.cfg.OverloadHold)
	select {
	case <-time.After(rand.N(l.cfg.OverloadHold)):
	case <-l.holds.Done():
	case <-s.exchange.Permit.Done():
	}
	l.kept.Add(-permits)
	l.release(s)
}

// permits returns how many permits a request has of its own semaphore. A place under the local limit counts as one.
func (s *requestState) permits() int64 {
	if s.local {
		return 1
	}
	for _, permits := range s.lease.Permits {
		if permits.Semaphore == s.semaphore {
			return int64(permits.Weight)
		}
	}
	return 0
}
