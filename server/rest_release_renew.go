package server

import (
	"fmt"
	"net/http"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
)

// release gives a lease back, or all of its permits except keep. It needs no token, only the lease string.
//
//	@Summary		Release a lease
//	@Description	Gives the permits back. It is safe to repeat, and needs no token. The answer is 410 if you had \
//	@Description	already lost the lease.
//	@Tags			leases
//	@Param			name	path	string			true	"The semaphore's name."
//	@Param			request	body	releaseRequest	true	"The lease string, and what you have to report about the work."
//	@Produce		json,plain
//	@Success		200	{object}	released	"The permits were given back, now or earlier. In plain text, the answer is `released` or `held`."
//	@Failure		404	{object}	problem		"unknown_lease"
//	@Failure		410	{object}	problem		"lease_expired, lease_broken"
//	@Router			/v1/semaphores/{name}/release [post]
//	@Router			/v1/release [post]
func (s *Server) release(w http.ResponseWriter, r *http.Request, _ *auth.Principal) error {
	var q releaseRequest
	if err := decode(w, r, &q); err != nil {
		return err
	}
	if q.Lease == "" {
		return badRequest("lease", "lease is missing; send the lease string of the grant in the body")
	}
	done, err := s.engine.ReleaseWith(s.ctx, nameOf(r), q.Lease, q.Keep, q.usage())
	if err != nil {
		return err
	}
	result := releasedOf(done)
	if wantsText(r) {
		return sendText(w, "%s", result.State)
	}
	return sendJSON(w, http.StatusOK, result)
}

// renew makes a lease live longer.
//
//	@Summary		Renew a lease
//	@Description	Starts the lease's TTL anew. It is safe to repeat, and needs no token. If the answer is 410, stop \
//	@Description	your work: the lease has ended, or an operator has revoked it. Stop at 404 too, since the server \
//	@Description	forgets a lease a minute after its end.
//	@Tags			leases
//	@Param			name	path	string			true	"The semaphore's name."
//	@Param			request	body	renewRequest	true	"The lease string, and optionally a new TTL."
//	@Produce		json,plain
//	@Success		200	{object}	lease	"The lease is held. Beyond `hold_max` it is not extended, and `warnings` says so. In plain text, the answer is only its `validity_ms`."
//	@Failure		404	{object}	problem	"unknown_lease"
//	@Failure		410	{object}	problem	"lease_expired, lease_released, lease_broken, lease_revoked"
//	@Router			/v1/semaphores/{name}/renew [post]
//	@Router			/v1/renew [post]
func (s *Server) renew(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q renewRequest
	if err := decode(w, r, &q); err != nil {
		return err
	}
	if q.Lease == "" {
		return badRequest("lease", "lease is missing; send the lease string of the grant in the body")
	}
	ttl, err := ttlOf(q.TTL, who)
	if err != nil {
		return err
	}
	renewed, err := s.engine.Renew(s.ctx, nameOf(r), q.Lease, ttl)
	if err != nil {
		return err
	}
	if wantsText(r) {
		return sendText(w, "%d", renewed.Validity.Milliseconds())
	}
	answer := leaseOf(&renewed)
	answer.Warnings = append(answer.Warnings, renewalWarnings(&renewed, ttl)...)
	return sendJSON(w, http.StatusOK, answer)
}

// renewalWarnings explains why a renewal has not set the TTL that was asked for. ttl is 0 if the request named none.
func renewalWarnings(l *engine.Lease, ttl time.Duration) []string {
	switch {
	case l.Final && l.End != engine.Never:
		left := duration(max(0, l.End-l.Clock).Round(time.Second))
		return []string{fmt.Sprintf("the lease was not extended, because it has reached hold_max; it ends in %s", left)}
	case ttl == 0 || ttl == l.TTL:
		return nil
	case l.Final:
		return []string{"the lease still never expires: it has reached hold_max, so a renewal does not change its TTL"}
	}
	return []string{"the TTL was not shortened, because a connection keeps the lease"}
}
