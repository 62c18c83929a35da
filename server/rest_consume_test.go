package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/server/internal/testio"
)

func TestConsumeIsARateLimitInOneCall(t *testing.T) {
	t.Parallel()
	s := serve(t)
	assertContains(t, s.expectStatus(201, "PUT", db, `{"budgets":{"tokens":{"rate":"10/240h"}}}`), `"limit":1000000`)
	first := s.doRequest("POST", db+"/consume", "cost.tokens=6&key=k")
	assertContains(t, first.Body.String(), `{"cost":{"tokens":6},"budgets":{"tokens":{"remaining":4,"quota":10,"window_ms":864000000,"refill_ms":86400000}}}`)
	assertContains(t, fmt.Sprint(first.Header()), `Ratelimit:["tokens";a=4;r=4;w=86400;t=86400]`,
		`Ratelimit-Policy:["tokens";q=10;w=864000]`)
	assertContains(t, s.expectStatus(200, "POST", db+"/consume", "cost.tokens=6&key=k"), `"repeated":true`,
		`"remaining":4`)
	assertContains(t, s.expectStatus(422, "POST", db+"/acquire", "cost.tokens=6&key=k"), "key_reused")
	assertContains(t, s.expectStatus(422, "POST", db+"/consume", "cost.tokens=11"), `"burst":10`)

	refused := s.doRequest("POST", "/v1/consume", `{"permits":{"db":1},"cost":{"tokens":6}}`)
	assertContains(t, fmt.Sprint(refused.Code, refused.Header(), refused.Body), "429 ", `"tokens";a=4`,
		"Retry-After:[17", `"status":429,"kind":"no_permit"`, `"remaining":4`)
	assertContains(t, s.expectStatus(200, "GET", db, ""), `"in_use":0`, `"leases":0`, `"throttled":"tokens"`)
	assertContains(t, s.expectStatus(200, "GET", db+"/history", ""), `"items":[]`)
	assertContains(t, s.expectStatus(200, "GET", "/metrics", ""),
		`permitd_cost_total{budget="tokens",semaphore="db"} 6`, `permitd_semaphore_throttled{semaphore="db"} 1`)
}

func TestAConsumeWarnsOfWhatLimitsLessThanIntended(t *testing.T) {
	t.Parallel()
	s := serve(t)
	assertContains(t, s.expectStatus(200, "POST", db+"/consume", "limit=3"), "db has neither budgets nor min_hold")
	s.expectStatus(200, "PUT", db, `{"share_by":"tenant","share_budgets":{"*":{"t":{"rate":"9/240h"}}}}`)
	assertContains(t, s.expectStatus(200, "POST", db+"/consume", "attr.tennant=a"),
		`the attribute \"tenant\" is missing`)
	assertLacks(t, s.expectStatus(200, "POST", db+"/consume", "attr.tenant=a"), "warnings")
	assertContains(t, s.expectStatus(200, "GET", db, ""),
		`"shares":[{"name":"","permits":0,"waiting":0,"max":0,"balances":{"t":8}},{"name":"a",`)
}

func TestARefusalNamesMinHold(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, "limit=1&min_hold=1h")
	s.expectStatus(200, "POST", db+"/consume", "")
	refused := s.doRequest("POST", db+"/consume", "")
	assertContains(t, fmt.Sprint(refused.Code, refused.Header(), refused.Body), "429 ", "Retry-After:[3",
		"min_hold keeps 1 from being granted again; wait longer, or shorten it")
}

func TestAConsumeOnTheChannelWaitsItsTurn(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, `{"budgets":{"requests":{"rate":"1/24h"}}}`)
	w := s.open()
	for _, answer := range []string{"consumed", "refused"} {
		w.send(`{"type":"consume","ref":"1","semaphore":"db"}`)
		assertContains(t, fmt.Sprint(w.expect(answer)), "remaining:0")
	}
	for _, ref := range []string{"cancelled", "served"} {
		w.send(`{"type":"consume","ref":%q,"semaphore":"db","wait":"1h"}`, ref)
		w.expect("waiting")
	}
	w.send(`{"type":"cancel","ref":"2","of":"cancelled"}`)
	w.expect("cancelled")
	assertContains(t, s.expectStatus(400, "POST", db+"/refill", "budget=tokens"), "db has no budget tokens")
	assertContains(t, s.expectStatus(200, "POST", db+"/refill", ""), `"waiting":0`, `"granted_total":2`,
		`"balances":{"requests":0}`)
	assertContains(t, s.expectStatus(200, "GET", "/v1/events", ""), "budgets_refilled")
}

func TestWhatIsNotChargedIsToldAndCounted(t *testing.T) {
	t.Parallel()
	var log testio.Buffer
	s := serve(t, func(c *Config) { c.Log = log.Logger() })
	s.expectStatus(201, "PUT", db, `{"share_by":"tenant","budgets":{"tokens":{"rate":"1/24h","burst":1000}}}`)
	var l lease
	mustUnmarshal(t, s.expectStatus(200, "POST", db+"/acquire", "cost.token=5000&attr.tenant=acme"), &l)
	assertContains(t, fmt.Sprint(l.Warnings), `[cost "token" is ignored: the budgets of db count tokens]`)
	assertContains(t, s.expectStatus(200, "POST", db+"/release", "used.tokens=50000&used.bytes=1&backoff=1h&lease="+l.Lease),
		`used \"bytes\" is ignored`, "backoff is cut to 1m0s, the backoff_max of db")
	assertContains(t, s.expectStatus(200, "GET", "/metrics", ""),
		`permitd_cost_total{budget="tokens",semaphore="db"} 50000`, `permitd_cost_uncharged_total{budget="tokens",semaphore="db"} 48000`)
	assertContains(t, log.String(), "cost was not charged", "share=acme", "tokens:48000")
	s.metrics.Track(nil)
	assertContains(t, s.expectStatus(200, "GET", "/v1/history?semaphore=db", ""), `"cost":{"tokens":[`,
		`"share_cost":{"acme":{"tokens":50000}}`)
}

func TestQuotasAndShareBudgetsAreDefinedAndPatched(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, `{"share_by":"user","budgets":{"t":{"rate":"2M/1m","burst":5}},"share_budgets":{"*":{"t":{"rate":"0.5/s"}},"ops":{}}}`)
	for _, c := range []struct {
		status      int
		patch, want string
	}{
		{200, `{"budgets":{"t":{"quota":9,"per":"day","zone":"Asia/Kolkata"}}}`, `"budgets":{"t":{"rate":"","quota":9,"per":"day","zone":"Asia/Kolkata"}}`},
		{200, `{"budgets":{"t":{"rate":"9/s","debt_max":99}}}`, `"budgets":{"t":{"rate":"9/1s","debt_max":99}}`},
		{200, `{"share_budgets":{"acme":{"t":{"rate":"7/s"}}}}`, `"share_budgets":{"*":{"t":{"rate":"1/2s"}},"acme":{"t":{"rate":"7/1s"}},"ops":{}}`},
		{200, `{"share_budgets":{"acme":{"t":null},"ops":null}}`, `"share_budgets":{"*":{"t":{"rate":"1/2s"}}}`},
		{422, `{"budgets":{"d":{"quota":9}}}`, "budgets.d.per: must be hour, day or month"},
		{422, `{"budgets":{"d":{"per":"day"}}}`, "budgets.d.quota"},
		{422, `{"budgets":{"d":{"quota":9,"per":"day","rate":"1/s"}}}`, "either rate and burst, or quota"},
		{422, `{"budgets":{"t":{"zone":"UTC"}}}`, "either rate and burst, or quota"},
		{422, `{"budgets":{"d":{"quota":9,"per":"day","zone":"Local"}}}`, "budgets.d.zone"},
		{422, `{"budgets":{"t":{"debt_max":0}}}`, "budgets.t.debt_max"},
		{422, `{"budgets":{"t":{"counts":"x"}}}`, "must count the same cost"},
		{422, `{"budgets":{"a":{"rate":"1/s","counts":"b"},"b":{"rate":"1/s","counts":"t"}}}`, "a counts b, which counts t"},
		{422, `{"share_budgets":{"team-*":{}}}`, "or * alone"},
		{422, `{"share_by":""}`, "whom share_budgets names"},
	} {
		if got := s.expectStatus(c.status, "PATCH", db, c.patch); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s in it", c.patch, got, c.want)
		}
	}
}

func TestAQuotaFollowsTheWallClock(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, `{"budgets":{"daily":{"quota":5,"per":"day"}}}`)
	var c consumed
	mustUnmarshal(t, s.expectStatus(200, "POST", db+"/consume", ""), &c)
	full := time.Now().Add(time.Duration(c.Budgets["daily"].RefillMS) * time.Millisecond)
	if full.Sub(full.Round(24*time.Hour)).Abs() > time.Minute {
		t.Errorf("it is full again at %v, want midnight in UTC", full.UTC())
	}
}

func TestAPolicyDecidesOnAConsume(t *testing.T) {
	t.Parallel()
	s := servePolicies(t)
	s.expectStatus(201, "PUT", "/v1/policies/gold", gold(t))
	s.expectStatus(201, "PUT", db, `{"limit":1,"policy":{"name":"gold","timeout":"500ms"}}`)
	s.expectStatus(200, "POST", db+"/consume", "attr.tier=gold&key=k")
	assertContains(t, s.expectStatus(200, "POST", db+"/consume", "attr.tier=gold&key=k"), `"repeated":true`)
	assertContains(t, s.expectStatus(422, "POST", db+"/consume", "attr.tier=bronze"), "weight_exceeds_limit")
	assertContains(t, s.expectStatus(200, "GET", db, ""), `"in_use":0`, `"granted_total":1`)
}

func TestARefusedConsumeOnTheChannelHasTheStatus429(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustAcquire("db", "limit=1")
	w := s.open()
	w.expect("welcome")
	w.send(`{"type":"consume","ref":"1","semaphore":"db"}`)
	hasFields(t, w.expect("refused"), message{"status": 429.0, "kind": "no_permit"})
}
