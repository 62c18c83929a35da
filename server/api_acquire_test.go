package server

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
)

// A client that retries gives its call an id, and numbers the attempts, so that a late attempt takes no permit. Over
// REST it sends "Permitd-Call: ID ATTEMPT".
//
// s.expectStatus sends a request, checks the status of the response, and returns its body. s.open opens a lease
// channel, on which expect awaits a message of the given type.

func TestAnAttemptOverRESTIsRefusedOnceALaterOneHasArrived(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for _, verb := range []string{"acquire", "consume"} {
		target := "/v1/semaphores/" + verb + "/" + verb // Each verb has a semaphore of its own.
		s.expectStatus(200, "POST", target, "limit=2", "Permitd-Call: "+verb+" 2")

		late := s.expectStatus(409, "POST", target, "limit=2", "Permitd-Call: "+verb+" 1")
		if p := problemIn(t, late); p.Kind != "superseded" || p.Field != "attempt" {
			t.Errorf("%s: got %s for the field %q, want superseded for attempt", verb, p.Kind, p.Field)
		}
	}
}

func TestAMalformedCallHeaderIsRefused(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for name, header := range map[string]string{
		"no attempt":              "x",
		"the attempt 0":           "x 0",
		"a negative attempt":      "x -1",
		"a word as the attempt":   "x one",
		"a third part":            "x 1 2",
		"no id":                   " 1",
		"too high an attempt":     "x 2147483648",
		"an id that is not UTF-8": "\xff 1",
		"too long an id":          strings.Repeat("x", 65) + " 1",
	} {
		refusal := s.expectStatus(400, "POST", "/v1/semaphores/db/acquire", "limit=1", "Permitd-Call: "+header)
		if p := problemIn(t, refusal); p.Field != api.CallHeader {
			t.Errorf("%s: got an error for the field %q, want %q", name, p.Field, api.CallHeader)
		}
	}
}

// The clients of releases up to 0.4 recognize their own late requests by these words.
func TestTheErrorForARepeatedRequestKeepsItsFirstWords(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const target, body = "/v1/semaphores/db/acquire", "key=k&wait=1m"
	s.mustAcquire("db", "limit=1")
	first := make(chan string)
	go func() { first <- s.expectStatus(409, "POST", target, body) }()
	s.awaitWaiting(1)

	s.expectStatus(423, "POST", target, "key=k&wait=1ms")
	p := problemIn(t, testenv.Receive(t, "the first call is answered", first))
	if p.Kind != "superseded" || p.Field != "key" || !strings.HasPrefix(p.Detail, "the same request") {
		t.Errorf(`got %s for the field %q: %s; want superseded for key, beginning with "the same request"`, p.Kind,
			p.Field, p.Detail)
	}
}

func TestACancelEndsItsCallOverAnotherConnection(t *testing.T) {
	t.Parallel()
	s := serve(t)
	first, second := s.open(), s.open()
	first.expect("welcome")
	second.expect("welcome")
	first.send(`{"type":"acquire","ref":"1","semaphore":"db","limit":1,"key":"k","call":"x","attempt":1}`)
	first.expect("granted")

	second.send(`{"type":"cancel","ref":"2","of":"1","call":"x","key":"k"}`)
	second.expect("cancelled")
	first.expect("lost")

	// A later attempt does not revive the cancelled call.
	first.send(`{"type":"acquire","ref":"1","semaphore":"db","key":"k","call":"x","attempt":2}`)
	if m := first.expect("refused"); m["field"] != "attempt" || s.status("db").InUse != 0 {
		t.Errorf("got %v with %d permits in use, want the field attempt and none in use", m, s.status("db").InUse)
	}
}

func TestAnInvalidCallOnTheChannelNamesItsField(t *testing.T) {
	t.Parallel()
	w := serve(t).open()
	w.expect("welcome")
	for message, field := range map[string]string{
		`"type":"acquire","semaphore":"db","call":"x"`:                            "attempt",
		`"type":"acquire","semaphore":"db","key":"k","exclusive_key":true`:        "exclusive_key",
		`"type":"consume","semaphore":"db","attempt":1`:                           "call",
		`"type":"attach","lease":"a.b","call":"x","attempt":0`:                    "attempt",
		`"type":"release","lease":"a.b","call":"` + strings.Repeat("x", 65) + `"`: "call",
		`"type":"cancel","of":"1","call":"` + strings.Repeat("x", 65) + `"`:       "call",
	} {
		w.send(`{"ref":"1",%s}`, message)
		if m := w.expect("error"); m["field"] != field {
			t.Errorf("%s: got %v, want the field %s", message, m, field)
		}
	}
}

// The default holder is USER@ADDRESS, in at most 128 bytes. "@127.0.0.1" leaves 118 for the user, whose name is cut
// between two characters.
func TestTheDefaultHolderFitsWhateverTheUserIsCalled(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	for user, want := range map[string]string{
		strings.Repeat("a", 118):      strings.Repeat("a", 118),
		strings.Repeat("b", 119):      strings.Repeat("b", 118),
		strings.Repeat("c", 128):      strings.Repeat("c", 118),
		"d" + strings.Repeat("ü", 63): "d" + strings.Repeat("ü", 58),
	} {
		granted := s.expectStatus(200, "POST", "/v1/semaphores/wide/acquire", "limit=9", s.signed(ops, "name="+user))
		assert.Contains(t, granted, `"holder":"`+want+`@127.0.0.1"`)
	}
}
