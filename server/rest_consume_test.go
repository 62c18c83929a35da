package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
	"github.com/permitd/permitd/server/internal/testio"
)

// A consume spends from a semaphore's budgets, and leaves no lease to release.
//
// s.expectStatus sends a request, checks the status of the response, and returns its body. s.open opens a lease
// channel, on which expect awaits a message of the given type. The constant db is the path /v1/semaphores/db.

// The budget holds 10 tokens, and gains one a day, which is 86,400 s.
func TestConsumeIsARateLimitInOneCall(t *testing.T) {
	t.Parallel()
	s := serve(t)
	assert.Contains(t, s.expectStatus(201, "PUT", db, `{"budgets":{"tokens":{"rate":"10/240h"}}}`), `"limit":1000000`)

	first := s.doRequest("POST", db+"/consume", "cost.tokens=6&key=k")
	assert.Contains(t, first.Body.String(), `{"cost":{"tokens":6},`+
		`"budgets":{"tokens":{"remaining":4,"quota":10,"window_ms":864000000,"refill_ms":86400000}}}`)
	assert.Contains(t, fmt.Sprint(first.Header()), `Ratelimit:["tokens";a=4;r=4;w=86400;t=86400]`,
		`Ratelimit-Policy:["tokens";q=10;w=864000]`)

	// The same key is not charged again, and fits no acquire.
	assert.Contains(t, s.expectStatus(200, "POST", db+"/consume", "cost.tokens=6&key=k"), `"repeated":true`,
		`"remaining":4`)
	assert.Contains(t, s.expectStatus(422, "POST", db+"/acquire", "cost.tokens=6&key=k"), "key_reused")
	assert.Contains(t, s.expectStatus(422, "POST", db+"/consume", "cost.tokens=11"), `"burst":10`)

	// Two tokens are missing, so Retry-After is about 172,800 s.
	refused := s.doRequest("POST", "/v1/consume", `{"permits":{"db":1},"cost":{"tokens":6}}`)
	assert.Equal(t, "status", refused.Code, 429)
	assert.Contains(t, fmt.Sprint(refused.Header()), `"tokens";a=4`, "Retry-After:[17")
	assert.Contains(t, refused.Body.String(), `"status":429,"kind":"no_permit"`, `"remaining":4`)

	assert.Contains(t, s.expectStatus(200, "GET", db, ""), `"in_use":0`, `"leases":0`, `"throttled":"tokens"`)
	assert.Contains(t, s.expectStatus(200, "GET", db+"/history", ""), `"items":[]`)
	assert.Contains(t, s.expectStatus(200, "GET", "/metrics", ""),
		`permitd_cost_total{budget="tokens",semaphore="db"} 6`, `permitd_semaphore_throttled{semaphore="db"} 1`)
}

func TestAConsumeWarnsOfWhatLimitsLessThanIntended(t *testing.T) {
	t.Parallel()
	s := serve(t)
	assert.Contains(t, s.expectStatus(200, "POST", db+"/consume", "limit=3"), "db has neither budgets nor min_hold")

	s.expectStatus(200, "PUT", db, `{"share_by":"tenant","share_budgets":{"*":{"t":{"rate":"9/240h"}}}}`)
	misspelt := s.expectStatus(200, "POST", db+"/consume", "attr.tennant=a")
	assert.Contains(t, misspelt, `the attribute \"tenant\" is missing`)
	assert.Lacks(t, s.expectStatus(200, "POST", db+"/consume", "attr.tenant=a"), "warnings")
	assert.Contains(t, s.expectStatus(200, "GET", db, ""),
		`"shares":[{"name":"","permits":0,"waiting":0,"max":0,"balances":{"t":8}},{"name":"a",`)
}

func TestARefusalNamesMinHold(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, "limit=1&min_hold=1h")
	s.expectStatus(200, "POST", db+"/consume", "")

	refused := s.doRequest("POST", db+"/consume", "")

	assert.Equal(t, "status", refused.Code, 429)
	assert.Contains(t, fmt.Sprint(refused.Header()), "Retry-After:[3") // About 3,600 s are left.
	assert.Contains(t, refused.Body.String(), "min_hold keeps 1 from being granted again; wait longer, or shorten it")
}

// The budget allows one request a day. Once it is spent, two more wait. One cancels, and a refill serves the other.
func TestAConsumeOnTheChannelWaitsItsTurn(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, `{"budgets":{"requests":{"rate":"1/24h"}}}`)
	w := s.open()
	for _, answer := range []string{"consumed", "refused"} {
		w.send(`{"type":"consume","ref":"1","semaphore":"db"}`)
		assert.Contains(t, fmt.Sprint(w.expect(answer)), "remaining:0")
	}
	for _, ref := range []string{"cancelled", "served"} {
		w.send(`{"type":"consume","ref":%q,"semaphore":"db","wait":"1h"}`, ref)
		w.expect("waiting")
	}

	w.send(`{"type":"cancel","ref":"2","of":"cancelled"}`)
	w.expect("cancelled")
	assert.Contains(t, s.expectStatus(400, "POST", db+"/refill", "budget=tokens"), "db has no budget tokens")
	assert.Contains(t, s.expectStatus(200, "POST", db+"/refill", ""), `"waiting":0`, `"granted_total":2`,
		`"balances":{"requests":0}`)
	assert.Contains(t, s.expectStatus(200, "GET", "/v1/events", ""), "budgets_refilled")
}

// A client misspells its cost, and later reports 50,000 tokens. The budget is charged its 1,000 tokens and as much
// debt, so 48,000 stay uncharged.
func TestWhatIsNotChargedIsToldAndCounted(t *testing.T) {
	t.Parallel()
	var log testio.Buffer
	s := serve(t, func(c *Config) { c.Log = log.Logger() })
	s.expectStatus(201, "PUT", db, `{"share_by":"tenant","budgets":{"tokens":{"rate":"1/24h","burst":1000}}}`)

	var l api.Grant
	assert.MustUnmarshal(t, s.expectStatus(200, "POST", db+"/acquire", "cost.token=5000&attr.tenant=acme"), &l)
	assert.Contains(t, fmt.Sprint(l.Warnings), `[cost "token" is ignored: the budgets of db count tokens]`)

	released := s.expectStatus(200, "POST", db+"/release", "used.tokens=50000&used.bytes=1&backoff=1h&lease="+l.Lease)
	assert.Contains(t, released, `used \"bytes\" is ignored`, "backoff is cut to 1m0s, the backoff_max of db")

	assert.Contains(t, s.expectStatus(200, "GET", "/metrics", ""),
		`permitd_cost_total{budget="tokens",semaphore="db"} 50000`,
		`permitd_cost_uncharged_total{budget="tokens",semaphore="db"} 48000`)
	assert.Contains(t, log.String(), "cost was not charged", "share=acme", "tokens:48000")
	s.Metrics().Track(nil)
	assert.Contains(t, s.expectStatus(200, "GET", "/v1/history?semaphore=db", ""), `"cost":{"tokens":[`,
		`"share_cost":{"acme":{"tokens":50000}}`)
}

func TestQuotasAndShareBudgetsAreDefinedAndPatched(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.expectStatus(201, "PUT", db, `{"share_by":"user","budgets":{"t":{"rate":"2M/1m","burst":5}},`+
		`"share_budgets":{"*":{"t":{"rate":"0.5/s"}},"ops":{}}}`)
	for _, c := range []struct {
		status      int
		patch, want string
	}{
		{
			status: 200,
			patch:  `{"budgets":{"t":{"quota":9,"per":"day","zone":"Asia/Kolkata"}}}`,
			want:   `"budgets":{"t":{"rate":"","quota":9,"per":"day","zone":"Asia/Kolkata"}}`,
		},
		{
			status: 200,
			patch:  `{"budgets":{"t":{"rate":"9/s","debt_max":99}}}`,
			want:   `"budgets":{"t":{"rate":"9/1s","debt_max":99}}`,
		},
		{
			status: 200,
			patch:  `{"share_budgets":{"acme":{"t":{"rate":"7/s"}}}}`,
			want:   `"share_budgets":{"*":{"t":{"rate":"1/2s"}},"acme":{"t":{"rate":"7/1s"}},"ops":{}}`,
		},
		{
			status: 200,
			patch:  `{"share_budgets":{"acme":{"t":null},"ops":null}}`,
			want:   `"share_budgets":{"*":{"t":{"rate":"1/2s"}}}`,
		},
		{status: 422, patch: `{"budgets":{"d":{"quota":9}}}`, want: "budgets.d.per: must be hour, day or month"},
		{status: 422, patch: `{"budgets":{"d":{"per":"day"}}}`, want: "budgets.d.quota"},
		{
			status: 422,
			patch:  `{"budgets":{"d":{"quota":9,"per":"day","rate":"1/s"}}}`,
			want:   "either rate and burst, or quota",
		},
		{status: 422, patch: `{"budgets":{"t":{"zone":"UTC"}}}`, want: "either rate and burst, or quota"},
		{status: 422, patch: `{"budgets":{"d":{"quota":9,"per":"day","zone":"Local"}}}`, want: "budgets.d.zone"},
		{status: 422, patch: `{"budgets":{"t":{"debt_max":0}}}`, want: "budgets.t.debt_max"},
		{status: 422, patch: `{"budgets":{"t":{"counts":"x"}}}`, want: "must count the same cost"},
		{
			status: 422,
			patch:  `{"budgets":{"a":{"rate":"1/s","counts":"b"},"b":{"rate":"1/s","counts":"t"}}}`,
			want:   "a counts b, which counts t",
		},
		{status: 422, patch: `{"share_budgets":{"team-*":{}}}`, want: "or * alone"},
		{status: 422, patch: `{"share_by":""}`, want: "whom share_budgets names"},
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
	var c api.Consumed
	assert.MustUnmarshal(t, s.expectStatus(200, "POST", db+"/consume", ""), &c)
	full := time.Now().Add(time.Duration(c.Budgets["daily"].RefillMS) * time.Millisecond)
	if full.Sub(full.Round(24*time.Hour)).Abs() > time.Minute {
		t.Errorf("it is full again at %v, want midnight in UTC", full.UTC())
	}
}

// The policy gold doubles the weight of a request, unless its tier is gold.
func TestAPolicyDecidesOnAConsume(t *testing.T) {
	t.Parallel()
	s := servePolicies(t)
	s.expectStatus(201, "PUT", "/v1/policies/gold", gold(t))
	s.expectStatus(201, "PUT", db, `{"limit":1,"policy":{"name":"gold","timeout":"500ms"}}`)
	s.expectStatus(200, "POST", db+"/consume", "attr.tier=gold&key=k")
	assert.Contains(t, s.expectStatus(200, "POST", db+"/consume", "attr.tier=gold&key=k"), `"repeated":true`)
	assert.Contains(t, s.expectStatus(422, "POST", db+"/consume", "attr.tier=bronze"), "weight_exceeds_limit")
	assert.Contains(t, s.expectStatus(200, "GET", db, ""), `"in_use":0`, `"granted_total":1`)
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
