package proxy

import (
	"io"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/server/client"
)

// Config.Used says where the proxy finds the real cost of a call in its response. startFleet, of overload_test.go,
// starts a permitd and an upstream on virtual time, and tokenBudget begins with 1,000 tokens.

func answerWithUsage(w http.ResponseWriter, r *http.Request) {
	must(io.Copy(io.Discard, r.Body))
	must(io.WriteString(w, `{"usage":{"prompt_tokens":70,"cost":0.000123}}`))
}

// Three calls cost 0.000123 each. Budgets count whole units, so a factor of 100,000 makes that 12.3, and then 13.
func TestAFractionIsScaledByItsFactorOrRoundedUpWithOneWarning(t *testing.T) {
	t.Parallel()
	for source, want := range map[string]struct{ paid, warnings int64 }{
		"json:usage.cost":         {paid: 3, warnings: 1},
		"json:usage.cost*100000":  {paid: 3 * 13},
		"json:usage.cost*1000000": {paid: 3 * 123},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, client.Definition{Limits: tokenBudget}, answerWithUsage)
			log := &lineCounter{text: "rounded up"}
			proxy := f.startProxy(func(c *Config) {
				c.Used = map[string]string{"tokens": source}
				c.Log = slog.New(slog.NewTextHandler(log, nil))
			})

			for range 3 {
				mustCall(t, "POST", proxy.url, "")
				time.Sleep(time.Minute)
			}

			paid := 1000 - f.statusAfter(0).Balances["tokens"]
			if warnings := log.lines.Load(); paid != want.paid || warnings != want.warnings {
				t.Errorf("%s: paid %d with %d warnings, want %+v", source, paid, warnings, want)
			}
		})
	}
}

// A POST of only metadata to a stored completion returns the usage of the earlier call, which has been paid for.
// Anything that merely resembles such a POST pays the 70 tokens in its response.
func TestAPostThatOnlyLabelsAStoredCompletionPaysNoTokens(t *testing.T) {
	t.Parallel()
	const label = `{"metadata":{"team":"a"}}`
	for _, test := range []struct {
		path, body string
		paid       int64
	}{
		{"/v1/chat/completions/chatcmpl-1", label, 0},
		{"/v1/chat/completions/chatcmpl-1", `{"metadata":null}`, 0},
		{"/v1/chat/completions/chatcmpl-1", `{"metadata":{},"messages":[]}`, 70},
		{"/v1/chat/completions/chatcmpl-1", "no JSON", 70},
		{"/v1/chat/completions/", label, 70},
		{"/v1/chat/completions/;a", label, 70},
		{"/v1/responses/resp_1/cancel", "", 70},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := startFleet(t, client.Definition{Limits: tokenBudget}, answerWithUsage)
			proxy := f.startProxy(func(c *Config) { c.Used = map[string]string{"tokens": "llm"} })

			mustCall(t, "POST", proxy.url+test.path, test.body)

			if paid := 1000 - f.statusAfter(time.Second).Balances["tokens"]; paid != test.paid {
				t.Errorf("%s with %s paid %d, want %d", test.path, test.body, paid, test.paid)
			}
		})
	}
}
