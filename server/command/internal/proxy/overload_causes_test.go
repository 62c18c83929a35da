package proxy

import (
	"cmp"
	"compress/gzip"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/server/client"
)

// The proxy has two ways to react when its upstream refuses a call. It keeps the call's permit for a while, which
// lowers the concurrency, or it asks for a backoff, which pauses all grants. These tests show which refusal causes
// which. The fleet, in overload_test.go, runs on virtual time, and its proxies keep a permit until the test ends.

// expectBackoff checks whether a semaphore backs off, by trying to acquire it.
func (f *fleet) expectBackoff(name string, want bool) {
	f.Helper()
	_, err := f.operator.Grant(f.Context(), name, client.Request{Wait: client.NoWait})
	if backsOff := err != nil; backsOff != want {
		f.Errorf("the next acquire returned %v, want a backoff: %t", err, want)
	}
}

// mustCall sends a request, and reads its whole response.
func mustCall(t *testing.T, method, url, body string) {
	must(io.Copy(io.Discard, must(send(t.Context(), method, url, body)).Body))
}

func TestA429KeepsNoPermitIfItNamesACauseOtherThanLoad(t *testing.T) {
	t.Parallel()
	// The fields of the upstream's error decide how many permits each call keeps.
	for fields, kept := range map[string]int{
		`"type":"insufficient_quota"`:           0,
		`"code":"billing_not_active"`:           0,
		`"code":"credit_balance_exhausted"`:     0,
		`"code":"project_spend_limit_exceeded"`: 0,

		`"message":"Request too large for gpt-4o on tokens per min (TPM)","code":"rate_limit_exceeded"`: 0,
		`"message":"Rate limit reached on requests per day (RPD)","code":"rate_limit_exceeded"`:         0,
		`"type":"rate_limit_error","details":{"error_code":"enforced_spend_limit_reached"}`:             0,
		`"type":"rate_limit_error","message":"Extra usage is required for long context requests."`:      0,
		`"type":"rate_limit_error","message":"Usage credits are required for long context requests."`:   0,
		`"code":429,"message":"Your prepayment credits are depleted."`:                                  0,
		`"code":429,"message":"Your project has exceeded its monthly spending cap."`:                    0,
		`"code":429,"message":"Quota exceeded for metric: requests, limit: 0, model: pro"`:              0,
		`"code":429,"details":[{"violations":[{"quotaId":"GenerateRequestsPerDayPerProject"}]}]`:        0,

		`"code":429,"message":"You exceeded your current quota, limit: 10, model: pro"`: 1,
		`"code":"rate_limit_exceeded"`:                     1,
		`"code":"unheard_of","param":"insufficient_quota"`: 1,
		`no JSON`: 1,
	} {
		t.Run(fields, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := client.Definition{Limit: 4, BackoffMax: "1m"}
				f := startFleet(t, svc, func(w http.ResponseWriter, r *http.Request) {
					var body io.Writer = w
					if r.URL.Path == "/gzip" {
						w.Header().Set("Content-Encoding", "gzip")
						zipped := gzip.NewWriter(w)
						defer func() { _ = zipped.Close() }()
						body = zipped
					}
					w.Header().Set("Retry-After", "20")
					w.WriteHeader(http.StatusTooManyRequests)
					must(io.WriteString(body, `{"error":{`+fields+`}}`))
				})
				proxy := f.startProxy(nil)

				call(t.Context(), proxy.url+"/plain")
				call(t.Context(), proxy.url+"/gzip")

				f.expectInUseAfter(time.Second, 2*kept)
				f.expectBackoff("svc", false)
			})
		})
	}
}

func TestAStreamThatEndsInAnOverloadKeepsItsPermit(t *testing.T) {
	t.Parallel()
	const (
		overloaded = `{"type":"error","error":{"type":"overloaded_error","message":"Try again in 20s"}}`
		failed     = `{"type":"response.failed","response":{"error":{"code":"server_is_overloaded"}}}`
		limited    = `{"error":{"code":"rate_limit_exceeded","message":"Try again in 20s"}}`
		tooLarge   = `{"error":{"code":"rate_limit_exceeded","message":"Request too large for gpt-5"}}`
		text       = `{"choices":[{"delta":{"content":"{\"type\":\"error\",\"code\":\"overloaded_error\"}"}}]}`
	)
	for name, test := range map[string]struct {
		events           []string
		method           string
		noHold, backsOff bool
		kept             int
	}{
		"Anthropic":              {events: []string{text, overloaded}, kept: 1},
		"responses":              {events: []string{failed}, kept: 1},
		"chat":                   {events: []string{text, limited, "[DONE]"}, kept: 1},
		"a call that never fits": {events: []string{tooLarge}},
		"another error":          {events: []string{`{"type":"error","error":{"type":"api_error"}}`}},
		"a model's text":         {events: []string{text}},
		"a stream that goes on":  {events: []string{overloaded, text}},
		"an earlier call":        {events: []string{failed}, method: "GET"},
		"no hold, an overload":   {events: []string{overloaded}, noHold: true},
		"no hold, a rate limit":  {events: []string{limited}, noHold: true, backsOff: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := client.Definition{Limit: 4, BackoffMax: "1m"}
				f := startFleet(t, svc, func(w http.ResponseWriter, r *http.Request) {
					if got := r.Header.Get("Accept-Encoding"); got != "gzip" {
						t.Errorf("got the Accept-Encoding %q, want the caller's gzip", got)
					}
					w.Header().Set("Content-Type", "text/event-stream")
					must(io.WriteString(w, "data: "+strings.Join(test.events, "\n\ndata: ")+"\n\n"))
				})
				proxy := f.startProxy(func(c *Config) {
					if test.noHold {
						c.OverloadHold = 0
					}
				})

				mustCall(t, cmp.Or(test.method, "POST"), proxy.url, "")

				f.expectInUseAfter(time.Second, test.kept)
				f.expectBackoff("svc", test.backsOff)
			})
		})
	}
}

func TestASemaphoreWithOnlyARateBacksOffAndKeepsNoPermit(t *testing.T) {
	t.Parallel()
	perTenant := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{"*": tokenBudget.Budgets}}
	for name, test := range map[string]struct {
		template client.Definition
		also     map[string]int
		kept     int
	}{
		"only a rate":     {template: client.Definition{Limits: tokenBudget}},
		"tenants' rates":  {template: client.Definition{Limits: perTenant, ShareBy: "path"}},
		"a limit":         {template: client.Definition{Limits: tokenBudget, Limit: 4}, kept: 1},
		"share_max":       {template: client.Definition{Limits: tokenBudget, ShareBy: "path", ShareMax: 4}, kept: 1},
		"another's limit": {template: client.Definition{Limits: tokenBudget}, also: map[string]int{"svc": 1}, kept: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 4}, answerAsAsked)
				must(f.operator.PutTemplate(t.Context(), "svc/*", test.template, 0))
				proxy := f.startProxy(func(c *Config) {
					// A GET pays no tokens.
					withModelLimits(c)
					c.Request.Also = test.also
				})

				call(t.Context(), proxy.url+"/429")
				time.Sleep(time.Second)

				proxy.expectKept(t, test.kept)
				f.expectBackoff("svc/default", test.kept == 0)
			})
		})
	}
}

func TestAListOfRatesThatTheProxyNamesKeepsPermitsOnlyWithALimit(t *testing.T) {
	t.Parallel()
	for limit, kept := range map[int]int{0: 0, 4: 1} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, client.Definition{Limit: 4}, answerAsAsked)
			proxy := f.startProxy(func(c *Config) {
				c.Semaphore = "listed"
				c.Request.Rate = "10/s;1000/day"
				c.Request.Limit = limit
			})

			call(t.Context(), proxy.url+"/429")
			time.Sleep(time.Second)

			proxy.expectKept(t, kept)
			f.expectBackoff("listed", kept == 0)
		})
	}
}

func TestALimitThatTheProxyAddsToARateKeepsPermits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limits: tokenBudget}, answerAsAsked)
		proxy := f.startProxy(func(c *Config) { c.Request.Limit = 4 })

		call(t.Context(), proxy.url+"/429")
		time.Sleep(time.Second)

		proxy.expectKept(t, 1)
	})
}

func TestARateThatGetsALimitBeginsToKeepPermits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limits: tokenBudget}, answerAsAsked)
		proxy := f.startProxy(nil)
		call(t.Context(), proxy.url+"/429")
		f.expectInUseAfter(time.Minute, 0)

		must(f.operator.Put(t.Context(), "svc", client.Definition{Limit: 4, Limits: tokenBudget}, 0))
		call(t.Context(), proxy.url+"/429")

		f.expectInUseAfter(time.Second, 1)
	})
}

func TestOneKeysQuotaMakesNoOtherKeyBackOff(t *testing.T) {
	t.Parallel()
	const key = "authorization"
	const ofKey = "svc/ba7816bf8f01cfea" // This has the hash of the key abc.
	for name, test := range map[string]struct {
		header, nameBy, quota string
		also                  map[string]int
		// semaphore is the one that is checked. Default: svc.
		semaphore string
		backsOff  bool
	}{
		"a key's daily quota":    {header: key, quota: "PerDay"},
		"Gemini's own header":    {header: "x-goog-api-key", quota: "PerDay"},
		"a rate limit":           {header: key, quota: "PerMinute", backsOff: true},
		"tenants share one key":  {header: "x-tenant", quota: "PerDay", backsOff: true},
		"a key's own semaphore":  {header: key, nameBy: key, quota: "PerDay", semaphore: ofKey, backsOff: true},
		"a common one beside it": {header: key, nameBy: key, quota: "PerDay", also: map[string]int{"svc": 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				svc := client.Definition{Limit: 4, BackoffMax: "1m"}
				if test.nameBy == "" {
					svc.ShareBy = test.header
				}
				f := startFleet(t, svc, scripted)
				must(f.operator.PutTemplate(t.Context(), "svc/*", svc, 0))
				proxy := f.startProxy(func(c *Config) {
					c.OverloadHold = 0
					c.Headers = []string{test.header}
					c.NameBy = test.nameBy
					c.Request.Also = test.also
				})
				refusal := `{"error":{"code":429,"details":[{"violations":[{"quotaId":"Requests` + test.quota +
					`"}]},{"retryDelay":"40s"}]}}`
				request := must(http.NewRequest("POST", proxy.url+"?status=429", strings.NewReader(refusal)))
				request.Header.Set(test.header, "abc")

				response := must(f.RoundTrip(request))
				got := string(must(io.ReadAll(response.Body)))

				if got != refusal {
					t.Fatalf("got the response %s, want the upstream's refusal", got)
				}
				f.expectInUseAfter(time.Second, 0)
				f.expectBackoff(cmp.Or(test.semaphore, "svc"), test.backsOff)
			})
		})
	}
}

// overloadedStream is an upstream whose stream ends in an overload. It is compressed if the caller accepts that.
func overloadedStream(w http.ResponseWriter, r *http.Request) {
	var body io.Writer = w
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		w.Header().Set("Content-Encoding", "gzip")
		zipped := gzip.NewWriter(w)
		defer func() { _ = zipped.Close() }()
		body = zipped
	}
	w.Header().Set("Content-Type", "text/event-stream")
	must(io.WriteString(body, "event: error\ndata: "+`{"type":"error","error":{"type":"overloaded_error"}}`+"\n\n"))
}

// To see an overload in a stream, the proxy must ask for it uncompressed. It does so only on the routes of models.
func TestOnlyAModelsStreamLosesItsCompressionToAHold(t *testing.T) {
	t.Parallel()
	for route, kept := range map[string]int{
		"POST /v1/messages?beta=true":                 1,
		"POST /openai/v1/responses":                   1,
		"POST /openai/deployments/d/chat/completions": 1,
		"POST /v1beta/models/g:streamGenerateContent": 1,
		"GET /v1/messages":                            0,
		"POST /rooms/7/messages":                      0,
	} {
		t.Run(route, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 4}, overloadedStream)
				method, path, _ := strings.Cut(route, " ")

				response := must(send(t.Context(), method, f.startProxy(nil).url+path, ""))
				must(io.ReadAll(response.Body))

				f.expectInUseAfter(time.Second, kept)
				if got, want := response.Uncompressed, kept == 0; got != want {
					t.Errorf("the response came with gzip: %t, want %t", got, want)
				}
			})
		})
	}
}

func TestAStreamsRefusalBacksOffWhereverItNamesItsDelay(t *testing.T) {
	t.Parallel()
	const (
		azure = `data: {"type":"error","error":{"type":"too_many_requests"}}` + "\n\n" +
			`data: {"type":"response.failed"}` + "\n\n"
		gemini = `{"error":{"code":429,"message":"Exhausted.","details":[{"retryDelay":"20s"}]}}`
	)
	for name, test := range map[string]struct {
		header, stream string
		backsOff       bool
	}{
		"Azure":         {header: "Retry-After=20", stream: azure, backsOff: true},
		"Gemini":        {stream: gemini, backsOff: true},
		"no delay":      {stream: azure},
		"a success":     {header: "Retry-After=20", stream: `data: {"type":"response.completed"}`},
		"another error": {header: "Retry-After=20", stream: `data: {"type":"error","code":"invalid_prompt"}`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := startFleet(t, client.Definition{Limit: 4, BackoffMax: "1m"}, scripted)
				proxy := f.startProxy(func(c *Config) { c.OverloadHold = 0 })

				mustCall(t, "POST", proxy.url+"?Content-Type=text/event-stream&"+test.header, test.stream)

				f.expectInUseAfter(time.Second, 0)
				f.expectBackoff("svc", test.backsOff)
			})
		})
	}
}
