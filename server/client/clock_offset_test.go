package client

import (
	"strings"
	"testing"
	"time"
)

// The leader stamps its messages with its own clock, clock_ms. The client measures the offset to that clock, so that
// it can subtract the age of a message from a lease's validity. These tests let the two clocks drift apart.
//
// The script of clock_test.go plays the server, and s.now is the client's clock. s.ping takes the round trip and the
// leader's time in the pong. s.hold returns the lease "a", granted at the leader's time 100 s and valid for 28 s.

func expectValidity(t *testing.T, when string, l *Lease, want time.Duration) {
	t.Helper()
	if got := l.Validity(); !near(got, want) {
		t.Errorf("validity %s: got %v, want about %v", when, got, want)
	}
}

// The leader's clock gains a thousandth, which is 0.5 s by the time of the renewal.
func TestAValidityAllowsForALeadersClockThatRunsFast(t *testing.T) {
	s := newScript(t)
	l := s.hold()

	s.now += 500 * time.Second
	s.receive(`{"type":"renewed","id":"a","validity_ms":28000,"clock_ms":600500}`)

	expectValidity(t, "after the renewal", l, 28*time.Second)
}

// A lease outlives its connection by a grace, of which the client trusts 9.5 minutes. A renewal arrives five minutes
// late. The connection may have broken right after it was sent, so only 4.5 minutes are left.
func TestTheGraceCountsFromWhenALateRenewalWasSent(t *testing.T) {
	s := newScript(t)
	s.ping(0, 100*time.Second)
	l := s.acquire()
	s.grantedForAnHour()

	s.now += 6 * time.Minute
	s.receive(`{"type":"renewed","id":"a","validity_ms":3400000,"clock_ms":160000}`)

	if got := l.Validity(); got < 269*time.Second || got > 270*time.Second {
		t.Errorf("got a validity of %v, want just under 4m30s", got)
	}
}

// The VM is paused for 18 s, in which its clock stands still. The renewal was sent 10 s into that pause.
func TestAPongAfterAPauseOfTheClockShortensTheValidity(t *testing.T) {
	for name, reconnects := range map[string]bool{"on the same connection": false, "before the attach": true} {
		s := newScript(t)
		l := s.hold()
		s.receive(`{"type":"renewed","id":"a","validity_ms":28000,"clock_ms":110000}`)
		if reconnects {
			s.reconnect()
		}

		s.ping(0, 118*time.Second)

		expectValidity(t, name, l, 20*time.Second)
	}
}

// The second request has waited for ten minutes, so its grant measures the offset ten minutes too large.
func TestAGrantAfterAPauseOfTheClockLeavesTheValidityToAPong(t *testing.T) {
	s := newScript(t)
	l := s.hold()
	s.acquire()
	s.now += 10 * time.Minute
	s.ping(0, 700*time.Second)
	s.receive(`{"type":"renewed","id":"a","validity_ms":28000,"clock_ms":700000}`)
	s.sent()

	s.receive(`{"type":"granted","ref":"2","id":"b","lease":"b.c",` +
		`"ttl_ms":3600000,"validity_ms":3400000,"clock_ms":718000}`)

	expectValidity(t, "after the grant", l, 28*time.Second)
	if sent := s.sent(); !strings.Contains(sent, "ping") {
		t.Fatalf("sent %s after the grant, want a ping", sent)
	}
	s.receive(`{"type":"pong","ref":"ping","clock_ms":718000}`)
	expectValidity(t, "after the pong", l, 10*time.Second)
}

// In a failover, a busy server answers after 3 s. Its estimate of the leader's clock is 20 ms above the last server's.
func TestASlowPongOfAnotherServerShortensNoValidity(t *testing.T) {
	s := newScript(t)
	l := s.hold()

	s.ping(3*time.Second, 103020*time.Millisecond)

	expectValidity(t, "after the pong", l, 25*time.Second)
}
