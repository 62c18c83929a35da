package proxy

import (
	"cmp"
	"compress/gzip"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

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
	for fields, kept := range map[string]int{
		`"type":"insufficient_quota"`:           0,
		`"code":"credit_balance_exhausted"`:     0,
		`"code":"project_spend_limit_exceeded"`: 0,

		`"message":"Request too large for gpt-4o on tokens per min (TPM)","code":"rate_limit_exceeded"`: 0,
		`"message":"Rate limit reached on requests per day (RPD)","code":"rate_limit_exceeded"`:         0,
		`"type":"rate_limit_error","details":{"error_code":"enforced_spend_limit_reached"}`:             0,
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
			testenv.VirtualTime(t, func(t *testing.T) {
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
			testenv.VirtualTime(t, func(t *testing.T) {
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
			testenv.VirtualTime(t, func(t *testing.T) {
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

func TestARateThatGetsALimitBeginsToKeepPermits(t *testing.T) {
	t.Parallel()
	testenv.VirtualTime(t, func(t *testing.T) {
		f := startFleet(t, client.Definition{Limits: tokenBudget}, answerAsAsked)
		proxy := f.startProxy(nil)
		call(t.Context(), proxy.url+"/429")
		f.expectInUseAfter(time.Minute, 0)

		must(f.operator.Put(t.Context(), "svc", client.Definition{Limit: 4, Limits: tokenBudget}, 0))
		call(t.Context(), proxy.url+"/429")

		f.expectInUseAfter(time.Second, 1)
	})
}
