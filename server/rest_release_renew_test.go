package server

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestARenewalBeyondHoldMaxSaysThatTheLeaseEnds(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		s := serveInBubble(t)
		s.answers(201, "PUT", db, "limit=1&hold_max=10s")
		renewal := "ttl=1h&lease=" + s.take("db", "ttl=30s")

		time.Sleep(20 * time.Second)
		early := s.answers(200, "POST", "/v1/renew", renewal)
		time.Sleep(9900 * time.Millisecond)
		late := s.answers(200, "POST", "/v1/renew", renewal)
		time.Sleep(30 * time.Second)
		ended := s.answers(410, "POST", "/v1/renew", renewal)

		contains(t, early, "the lease was not extended, because it has reached hold_max; it ends in 10s")
		contains(t, late, `"validity_ms":0`)
		contains(t, ended, "lease_expired", "because it had reached hold_max")
		lacks(t, ended, "not renewed", "longer ttl")
	})
}

func TestALeaseThatNeverExpiresHasNoValidity(t *testing.T) {
	t.Parallel()
	s := serve(t)
	lease := s.take("db", "limit=1&ttl=0")

	renewed := s.answers(200, "POST", "/v1/renew", "lease="+lease)

	lacks(t, renewed, "validity_ms", "warnings")
}

func TestARenewalWarnsThatItCannotShortenALeaseThatAConnectionKeeps(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.open()
	w.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"ttl":"30m"}`)
	lease := w.expect("granted")["lease"].(string)

	shorter := s.answers(200, "POST", "/v1/renew", "ttl=1m&lease="+lease)
	longer := s.answers(200, "POST", "/v1/renew", "ttl=1h&lease="+lease)

	contains(t, shorter, `"ttl_ms":1800000`, "the TTL was not shortened, because a connection keeps the lease")
	contains(t, longer, `"ttl_ms":3600000`)
	lacks(t, longer, "warnings")
}
