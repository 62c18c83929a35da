package client

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

// These tests check how a request or a lease ends. The script of clock_test.go plays the server.

// advance lets time pass, and then does what is due.
func (s *script) advance(d time.Duration) {
	s.now += d
	for _, l := range s.ch.leases {
		s.ch.checkDeadlines(l, s.now)
	}
}

// expectSent checks that the client has queued a message with this text since the last call of sent.
func (s *script) expectSent(want string) {
	s.t.Helper()
	if got := s.sent(); !strings.Contains(got, want) {
		s.t.Fatalf("sent %s, want %s", got, want)
	}
}

// The grant and the end of the context are both there, so awaitAnswer picks either at random. The test repeats the call
// until the context wins.
func TestACallThatIsCancelledAsItsGrantArrivesReleasesTheLease(t *testing.T) {
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	for range 100 {
		s := newScript(t)
		if err := s.hold().awaitAnswer(cancelled); err != nil {
			s.expectSent(`"type":"release"`)
			return
		}
	}
	t.Error("all 100 calls got their lease, want one that is cancelled")
}

func TestACancelThatMeetsAnOutageIsRepeatedWithItsKey(t *testing.T) {
	s := newScript(t)
	l := s.acquire()
	l.request.Key = "job-1"
	s.ch.cancelOrRelease(l)
	s.expectSent(`"type":"cancel"`)

	s.receive(`{"type":"refused","ref":"-1","status":503,"kind":"no_leader"}`)
	s.advance(2 * time.Second)

	s.expectSent(`"key":"job-1"`)
}

func TestAnAttachIsRepeatedUntilItsRefusalIsFinal(t *testing.T) {
	s := newScript(t)
	l := s.hold()
	s.ch.resume(l, s.now)
	s.expectSent(`"type":"attach"`)

	s.receive(`{"type":"refused","ref":"1","status":500,"kind":"internal"}`)
	s.advance(2 * time.Second)
	s.expectSent(`"type":"attach"`)

	s.receive(`{"type":"refused","ref":"1","status":404,"kind":"unknown_lease"}`)
	cause := context.Cause(l.Context())
	if lost, ok := errors.AsType[*LostError](cause); !ok || lost.Reason != "expired" {
		t.Errorf("got %v, want a loss with the reason expired", cause)
	}
}

func TestALeaseThatExpiresIsReleased(t *testing.T) {
	s := newScript(t)
	s.hold()

	s.advance(28 * time.Second)

	s.expectSent(`"type":"release"`)
}

func TestARevocationShortensTheValidity(t *testing.T) {
	s := newScript(t)
	l := s.hold()

	s.receive(`{"type":"revoked","id":"a","validity_ms":5000,"clock_ms":100000}`)

	expectValidity(t, "after the revocation", l, 5*time.Second)
}

func TestALeaseThatHasMovedIsNotSettled(t *testing.T) {
	s := newScript(t)
	l := s.hold()
	s.receive(`{"type":"lost","id":"a","reason":"moved"}`)

	l.Settle(map[string]int64{"tokens": 7})
	s.ch.cancelOrRelease(l)

	if sent := s.sent(); sent != "[]" {
		t.Errorf("sent %s, want nothing", sent)
	}
}
