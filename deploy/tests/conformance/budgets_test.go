package conformance

import (
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// startWithBudget starts a server whose semaphore llm has 100 tokens, which do not refill while a test runs.
func startWithBudget(t *testing.T) *permitd {
	const file = `semaphores: {llm: {slots: [east, west], backoff_max: 10m, budgets: {tokens: {rate: 1/1h, burst: 100}}}}`
	s := start(t, "--data", ":memory:", "--declare", testenv.TempFile(t, []byte(file)))
	s.await("llm", 0, 0)
	return s
}

func tokens(n int64) map[string]int64 { return map[string]int64{"tokens": n} }

// tokensLeft returns the balance of the budget tokens of the semaphore llm.
func (p *permitd) tokensLeft() int64 {
	llm := must(p.Semaphore(p.t.Context(), "llm"))
	return llm.Status.Detail().Balances["tokens"]
}

func payCosts(t *testing.T, a *actor) {
	a.connect("anna", startWithBudget(t).url, "")
	e := a.acquire("anna", "llm", client.Request{Cost: tokens(60)}).expect("granted")
	if !slices.Equal(e.SlotNames, []string{"east"}) {
		t.Errorf("the slot names are %q, want only east", e.SlotNames)
	}
	for kind, r := range map[string]client.Request{
		"no_permit": {Cost: tokens(41), Wait: client.NoWait}, "cost_exceeds_burst": {Cost: tokens(101)},
	} {
		a.acquire("anna", "llm", r).failsAs(kind)
	}

	// An unknown cost beside the counted one is no error, but the client logs a warning. The test cannot read a tab's log.
	a.acquire("anna", "llm", client.Request{Cost: map[string]int64{"tokens": 40, "tokns": 1}}).expect("granted")
	if !strings.Contains(t.Name(), "a_tab") {
		testenv.AwaitText(t, "tokns", a.logged)
	}
}

// Anna pays all 100 tokens and uses 30. Her refund lets Ben's request for 70 through.
func settle(t *testing.T, a *actor) {
	s := startWithBudget(t)
	l := s.link(0)
	a.connect("anna", l.url, "")
	a.connect("ben", s.url, "")
	first := a.acquire("anna", "llm", client.Request{Cost: tokens(100)})
	if e := first.expect("granted"); e.Cost["tokens"] != 100 {
		t.Errorf("the grant cost %v, want 100 tokens", e.Cost)
	}
	second := a.acquire("ben", "llm", client.Request{Cost: tokens(70)})
	if e := second.expect("waiting"); e.Cause != "budget" || e.Budget != "tokens" {
		t.Errorf("got %+v, want a wait with the cause budget, for the budget tokens", e)
	}
	a.order(order{Do: "settle", As: first.as, Used: tokens(30)})
	l.dropAnswers.Store(true) // so the release is repeated, and must count once
	a.order(order{Do: "release", As: first.as})
	second.expect("granted")
	l.cut()
	l.restore()
	first.expect("released")

	// Closing a client also settles, so exactly Ben's 70 tokens come back.
	a.order(order{Do: "settle", As: second.as, Used: tokens(0)})
	a.close("ben")
	a.acquire("anna", "llm", client.Request{Cost: tokens(71), Wait: client.NoWait}).expect("failed")
	a.acquire("anna", "llm", client.Request{Cost: tokens(70)}).expect("granted")
}

func settleTooLate(t *testing.T, a *actor) {
	s := startWithBudget(t)
	a.connect("anna", s.url, "")
	expect := func(k *ask, outcome string) {
		t.Helper()
		for _, o := range []order{{Used: tokens(1)}, {Backoff: "0ms"}} {
			o.Do, o.As = "try_settle", k.as
			a.order(o)
			if e := k.expect(outcome); outcome == "failed" && !strings.Contains(e.Detail, "released already") {
				t.Errorf("got %+v, want an error that names the release", e)
			}
		}
	}
	released := a.acquire("anna", "llm", client.Request{})
	released.expect("granted")
	expect(released, "succeeded")
	released.release()
	expect(released, "failed")

	lost := a.acquire("anna", "llm", client.Request{})
	s.breaks("llm", lost.expect("granted"), "")
	lost.isLostAs("broken")
	expect(lost, "succeeded")

	closed := a.ask(order{Do: "acquire", Client: "anna", Semaphore: "llm", Linger: true})
	closed.expect("granted")
	a.close("anna")
	closed.expect("stopping")
	expect(closed, "succeeded")
}

func consume(t *testing.T, a *actor) {
	s := startWithBudget(t)
	a.connect("anna", s.url, "")
	cost := map[string]int64{"tokens": 30, "tokns": 1} // The typo causes a warning.
	thirty := order{Do: "consume", Client: "anna", Semaphore: "llm", Request: request{Cost: cost}}
	for _, left := range []int64{70, 40, 10} {
		if e := a.ask(thirty).expect("consumed"); e.Cost["tokens"] != 30 || e.Budgets["tokens"].Remaining != left {
			t.Errorf("got %+v, want a cost of 30 tokens and %d remaining", e, left)
		}
	}
	if e := a.ask(thirty).failsAs("no_permit"); e.Budgets["tokens"].Remaining != 10 {
		t.Errorf("got %+v, want a refusal with 10 tokens remaining", e)
	}
	s.await("llm", 0, 0)

	// This lease pays 1 token. It is broken, and then reports that it has used 7.
	k := a.ask(order{Do: "acquire", Client: "anna", Semaphore: "llm", Linger: true})
	granted := k.expect("granted")
	if granted.Budgets["tokens"].Remaining != 9 {
		t.Errorf("got %+v, want a grant with 9 tokens remaining", granted)
	}
	s.breaks("llm", granted, "")
	k.expect("stopping")
	a.order(order{Do: "settle", As: k.as, Used: tokens(7)})
	a.order(order{Do: "release", As: k.as})
	k.isLostAs("broken")
	testenv.AwaitEqual(t, "the use is charged", 3, s.tokensLeft)
	if strings.Count(a.logged(), "tokns") > 1 {
		t.Error("a warning was repeated")
	}
}

func keepRate(t *testing.T, a *actor) {
	a.connect("anna", startWithBudget(t).url, "")
	consume := func(r request) *ask {
		r.Rate = "1000/day"
		return a.ask(order{Do: "consume", Client: "anna", Semaphore: "login", Request: r})
	}
	if e := consume(request{Cost: tokens(500)}).failsAs("bad_request"); !strings.Contains(e.Detail, "cost requests") {
		t.Errorf("got %+v, want an error with the form that works", e)
	}
	// A library that repeated the refused call during its wait would get through, since later attempts are free.
	keyed := request{Key: "anna", Wait: "20000ms"}
	for range 5 {
		consume(keyed).expect("consumed")
	}
	if e := consume(keyed).failsAs("no_permit"); !strings.Contains(e.Detail, "idempotency key") {
		t.Errorf("got %+v, want an error that explains the key", e)
	}
}

func backOff(t *testing.T, a *actor) {
	l := startWithBudget(t).link(0)
	a.connect("anna", l.url, "")
	k := a.acquire("anna", "llm", client.Request{})
	k.expect("granted")
	a.order(order{Do: "settle", As: k.as, Backoff: "600000ms"})
	l.cut() // so the next connection must carry it
	a.order(order{Do: "release", As: k.as})
	l.restore()
	k.expect("released")
	if e := a.acquire("anna", "llm", client.Request{}).expect("waiting"); e.Cause != "backoff" {
		t.Errorf("got %+v, want a wait with the cause backoff", e)
	}
}

func backOffAtAPlainLimit(t *testing.T, a *actor) {
	s := start(t, "--data", ":memory:")
	a.connect("anna", s.url, "")
	k := a.acquire("anna", "api", client.Request{Limit: 5})
	k.expect("granted")

	a.order(order{Do: "settle", As: k.as, Backoff: "60000ms"})
	a.order(order{Do: "release", As: k.as})
	k.expect("released")

	if e := a.acquire("anna", "api", client.Request{Limit: 5}).expect("waiting"); e.Cause != "backoff" {
		t.Errorf("got %+v, want a wait with the cause backoff", e)
	}
}

func nameRate(t *testing.T, a *actor) {
	hourly := request{Limit: 5, Rate: "1/h", Wait: "0ms"}
	a.connect("anna", start(t, "--data", ":memory:").url, "")
	a.request("anna", "sms", hourly).expect("granted")
	a.request("anna", "sms", hourly).failsAs("no_permit")
}

func consumeAtRate(t *testing.T, a *actor) {
	a.connect("anna", start(t, "--data", ":memory:").url, "")
	consumeAt := func(rate string) *ask {
		return a.ask(order{Do: "consume", Client: "anna", Semaphore: "sms", Request: request{Rate: rate}})
	}
	for i, rate := range []string{"3/day", "1/h,burst=50", ""} {
		if e := consumeAt(rate).expect("consumed"); e.Budgets["requests"].Remaining != int64(2-i) {
			t.Errorf("with the rate %q: got %+v, want %d remaining", rate, e, 2-i)
		}
	}
	consumeAt("3/day").failsAs("no_permit")
	consumeAt("often").failsAs("bad_request")
}

func peekAndRefill(t *testing.T, a *actor) {
	const rates = "5/day;2/h"
	a.connect("anna", start(t, "--data", ":memory:").url, "")
	consume := func(r request) *ask {
		return a.ask(order{Do: "consume", Client: "anna", Semaphore: "login", Request: r})
	}
	for i, step := range []struct {
		request       request
		hourly, daily int64
	}{
		{request{Rate: rates, Peek: true}, 2, 5},
		{request{Rate: rates}, 1, 4},
		{request{Rate: rates}, 0, 3},
		{request{Rate: rates, Peek: true}, 0, 3},
		{request{Peek: true}, 0, 3},
		{request{Rate: rates, Refill: true}, 2, 5},
		{request{Rate: rates}, 1, 4},
	} {
		got := consume(step.request).expect("consumed").Budgets
		if got["requests"].Remaining != step.hourly || got["requests2"].Remaining != step.daily {
			t.Errorf("step %d, %+v: got %+v, want %d and %d remaining", i, step.request, got, step.hourly, step.daily)
		}
	}
	consume(request{Rate: "100/h", Refill: true}).failsAs("limit_mismatch")
	consume(request{Refill: true}).failsAs("bad_request")
	consume(request{Rate: rates, Peek: true, Refill: true}).failsAs("bad_request")
	a.request("anna", "login", request{Rate: rates, Peek: true}).expect("failed")
	consume(request{Rate: rates}).expect("consumed") // None of the failures has taken the last token.
}

// The limit is 2 and nothing is released, so the third round is over the limit.
func readOverLimit(t *testing.T, a *actor) {
	const file = `semaphores: {api: {limit: 2, observe_only: true}}`
	s := start(t, "--data", ":memory:", "--declare", testenv.TempFile(t, []byte(file)))
	s.await("api", 0, 0)
	a.connect("anna", s.url, "")
	// Java's Consumed is a record, and one more component would break the patterns that match it.
	consumeReportsOverLimit := !strings.Contains(t.Name(), "/Java_")
	for _, want := range []bool{false, false, true} {
		consumed := a.ask(order{Do: "consume", Client: "anna", Semaphore: "api"}).expect("consumed")
		granted := a.acquire("anna", "api", client.Request{}).expect("granted")
		if consumeReportsOverLimit && consumed.OverLimit != want {
			t.Errorf("the consume: got %+v, want over_limit %v", consumed, want)
		}
		if granted.OverLimit != want {
			t.Errorf("the grant: got %+v, want over_limit %v", granted, want)
		}
	}
}
