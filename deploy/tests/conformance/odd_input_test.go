package conformance

// This file passes odd text and odd numbers to every field of every call. A program may work without a permit during an
// outage, so input that a library takes for an outage would be a way around the limit.

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// probe is one call that has an odd value in one field. deploy/clients/README.md lists the calls and the fields.
type probe struct {
	Call  string `json:"call"`
	Field string `json:"field"`
	// Value is JSON as it stands, since Go's encoder cannot write half of a surrogate pair.
	Value json.RawMessage `json:"value,omitempty"`
	// Number takes the place of Value. It is text, since JSON has no NaN.
	Number string `json:"number,omitempty"`
}

func (p probe) String() string {
	return fmt.Sprintf("%s with the %s %.40s%s (%d bytes)", p.Call, p.Field, p.Value, p.Number, len(p.Value))
}

// These texts are invalid everywhere. The first is what is left of "hello😀" after a cut inside the emoji.
var brokenTexts = []string{`"hello\ud83d"`, `"\ude00hello"`, `"\ude00\ud83d"`}

// These texts are valid in an attribute.
var unusualTexts = []string{
	`""`, `" "`, `"hello😀"`, `"e\u0301\u202e\u2028\uffff"`, `"a\u0000b"`, `"a\r\nb"`, `"\"\\</script>%zz%2F?#"`,
	`".."`, `"-"`, `"__proto__"`, `"` + strings.Repeat("9", 400) + `s"`,
}

// These texts are too long for any field. The first two fit into a message, but the second grows in one that quotes it.
var longTexts = []string{
	`"` + strings.Repeat("x", 60_000) + `"`,
	`"` + strings.Repeat("<", 60_000) + `"`,
	`"` + strings.Repeat("€", 100_000) + `"`,
}

// Durations are in seconds, so 2147484 is just more than a timer of JavaScript takes. Go and Java round each number to
// the nearest value of the field's type.
var oddNumbers = []string{
	"0", "-1", "100.5", "2147484", "2147483648", "9007199254740993", "9223372036854775807", "-9223372036854775808",
	"1e30", "1e305", "NaN", "Infinity", "-Infinity",
}

// oddCall is a call with its fields, by their type.
type oddCall struct {
	name           string
	texts, numbers []string
	// only matches the names of the actors that make the call. Default: all libraries make it.
	only string
}

var (
	requestTexts = []string{
		"semaphore", "holder", "key", "place", "supersede", "attribute_name", "attribute", "also_name", "cost_name",
	}
	requestNumbers = []string{"permits", "limit", "priority", "also", "cost", "wait", "stay", "ttl", "timeout"}
)

var oddCalls = []oddCall{
	{name: "acquire", texts: requestTexts, numbers: requestNumbers},
	{name: "consume", texts: requestTexts, numbers: requestNumbers},
	{name: "release", texts: []string{"used_name"}, numbers: []string{"used", "backoff"}},
	{name: "connect", texts: []string{"token", "header_name", "header"}},

	// A page cannot see the response to a URL that is malformed or too long, because that has no CORS headers.
	{name: "connect", texts: []string{"path"}, only: "/(Go_|Java_|Python_|JavaScript_in_(Node|Bun|Deno))"},
	{name: "acquire", texts: []string{"nested_in"}, numbers: []string{"stop_grace"}, only: "/Go_"},
	{name: "grant", texts: requestTexts, numbers: requestNumbers, only: "/Go_"},
	{name: "watch", texts: []string{"topic", "semaphore"}, only: "/JavaScript_"},
	{name: "acquire", numbers: []string{"lease_time"}, only: "/Java_"},
	{name: "release", numbers: []string{"count"}, only: "/Java_"},
	{name: "availablePermits", texts: []string{"semaphore"}, only: "/Java_"},
	{name: "getQueueLength", texts: []string{"semaphore"}, only: "/Java_"},
	{name: "trySetPermits", texts: []string{"semaphore"}, numbers: []string{"count"}, only: "/Java_"},
	{name: "setPermits", texts: []string{"semaphore"}, numbers: []string{"count"}, only: "/Java_"},
	{name: "addPermits", texts: []string{"semaphore"}, numbers: []string{"count"}, only: "/Java_"},
}

// probes returns each field with each value that fits its type. In a language without types, all values fit.
func (c oddCall) probes(hasTypes bool) (probes []probe) {
	values := slices.Concat(brokenTexts, unusualTexts, longTexts)
	valueFields := c.texts
	numberFields := c.numbers
	if !hasTypes {
		values = append(values, `null`, `true`, `[]`, `{"other":1}`)
		valueFields = slices.Concat(c.texts, c.numbers)
		numberFields = valueFields
	}
	for _, field := range valueFields {
		for _, value := range values {
			probes = append(probes, probe{Call: c.name, Field: field, Value: json.RawMessage(value)})
		}
	}
	for _, field := range numberFields {
		for _, number := range oddNumbers {
			probes = append(probes, probe{Call: c.name, Field: field, Number: number})
		}
	}
	return probes
}

// wants returns the events that may answer a probe. The libraries differ in which values they correct or ignore.
func (p probe) wants() []string {
	isRequest := p.Call == "acquire" || p.Call == "consume" || p.Call == "grant"
	isBroken := slices.Contains(brokenTexts, string(p.Value))
	switch {
	case isRequest && p.Field == "attribute" && slices.Contains(unusualTexts, string(p.Value)):
		return []string{"succeeded"}
	case isBroken && p.Field == "semaphore", isBroken && isRequest && strings.HasPrefix(p.Field, "attribute"):
		return []string{"failed"}
	}
	return []string{"succeeded", "failed"}
}

// probesOf returns all probes for the actor of a test.
func probesOf(t *testing.T) (probes []probe) {
	hasTypes := strings.Contains(t.Name(), "/Go_") || strings.Contains(t.Name(), "/Java_")
	for _, call := range oddCalls {
		if regexp.MustCompile(call.only).MatchString(t.Name()) {
			probes = append(probes, call.probes(hasTypes)...)
		}
	}
	return probes
}

// startForProbes starts a server on which each name is a semaphore with free permits, so no probe has a reason to wait.
func startForProbes(t *testing.T) *permitd {
	file := testenv.TempFile(t, `templates: {"*": {limit: 2, budgets: {tokens: {rate: 1000/1s}}}}`)
	s := start(t, "--data", ":memory:", "--declare", file)
	testenv.Await(t, "the template is declared", func() (any, bool) {
		_, err := s.Template(t.Context(), "*")
		return err, err == nil
	})
	return s
}

// probe has the client anna make a call at a new semaphore. url is for a call that needs a new client.
func (a *actor) probe(p probe, url string) *ask {
	name := fmt.Sprint("odd-", askCount.Add(1))
	return a.ask(order{Do: "probe", Client: "anna", URL: url, Semaphore: name, Probe: p})
}

// answers fails the test unless a probe ends as it may, and without an outage.
func (k *ask) answers(p probe) {
	k.actor.t.Helper()
	e, _ := k.wait("succeeded")
	if !slices.Contains(p.wants(), e.Is) || e.Unavailable {
		k.actor.t.Fatalf("%v: got %q, unavailable: %t, %.300q; want %q and no outage",
			p, e.Is, e.Unavailable, e.Detail, p.wants())
	}
}

// During the probes, the same client holds a lease that would end with its connection, and waits for another.
func surviveOddInput(t *testing.T, a *actor) {
	s := startForProbes(t)
	l := s.link(0)
	a.connect("anna", l.url, "")
	holder := a.request("anna", "held", request{Permits: "all_free", TTL: anHour, ReleaseOnDisconnect: true})
	holder.expect("granted")
	waiter := a.request("anna", "held", request{})
	waiter.expect("waiting")

	for _, p := range probesOf(t) {
		a.probe(p, s.url).answers(p)
		holder.isUndisturbedBy(p)
		waiter.isUndisturbedBy(p)
	}

	holder.release()
	waiter.expect("granted")
	l.reset() // Over a new connection, a client sends again whatever a probe has left in it.
	last := a.request("anna", "held", request{})
	last.expect("granted")
	last.release()
	waiter.release()
	testenv.Await(t, "no probe has left a lease", func() (any, bool) {
		for lease, err := range s.Leases(t.Context(), client.LeaseFilter{}) {
			return fmt.Sprint(lease, err), false
		}
		return nil, true
	})
}

// isUndisturbedBy fails the test if a holder or a waiter has had any event but a new estimate of its wait.
func (k *ask) isUndisturbedBy(p probe) {
	k.actor.t.Helper()
	for len(k.events) > 0 {
		if e := <-k.events; e.Is != "waiting" {
			k.actor.t.Errorf("%v: another request of the client got %+v, want no event", p, e)
		}
	}
}

// An odd duration can put a deadline into the past, by its sign or by an overflow. That shows only if the client looks
// at its clock before the answer arrives, so the link is slow.
func surviveOddDurations(t *testing.T, a *actor) {
	a.connect("anna", startForProbes(t).link(200*time.Millisecond).url, "")
	durations := []string{"wait", "stay", "ttl", "timeout", "stop_grace", "lease_time"}
	probes := slices.DeleteFunc(probesOf(t), func(p probe) bool {
		return p.Number == "" || !slices.Contains(durations, p.Field)
	})

	var asks []*ask
	for _, p := range probes {
		asks = append(asks, a.probe(p, ""))
	}

	for i, p := range probes {
		asks[i].answers(p)
	}
}
