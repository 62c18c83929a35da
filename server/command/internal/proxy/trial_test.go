package proxy

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// A trial is a limit with ObserveOnly: it refuses nothing, and counts what it would have refused. The fixture is in
// proxy_test.go. Its upstream echoes the request's body, so a call carries the usage that its response reports.

// startTwin returns a fixture whose models and tenants have budgets that do not refill during a test, and the URL of
// its permitd. The path of a call is its tenant.
func startTwin(t *testing.T, observes bool, burst int64, change func(*Config)) (f *fixture, permitd string) {
	server := permitdtest.Start(t)
	limits := &client.Limits{
		Budgets: map[string]client.Budget{"tokens": {Rate: "1/24h", Burst: 2 * burst}},
		ShareBudgets: map[string]map[string]client.Budget{
			"*": {"own": {Rate: "1/24h", Burst: burst, Counts: "tokens"}},
		},
	}
	must(server.Client.PutTemplate(t.Context(), "svc/*", client.Definition{
		ShareBy: "path", Limits: limits, ObserveOnly: observes,
	}, 0))
	f = start(t, serve(t, scripted), noWait, change, func(c *Config) { c.Client = server.Client })
	f.client = server.Client
	return f, server.URL
}

// expectObserved checks what the trial has counted. refused has the wanted counts by semaphore and by tenant.
func expectObserved(t *testing.T, trial *fixture, calls int64, refused map[string]int64) {
	t.Helper()
	observed := must(trial.client.Template(t.Context(), "svc/*")).Observed
	over := map[string]int64{}
	for _, c := range append(observed.Top, observed.TopShares...) {
		over[c.Name] = c.Count
	}
	if !maps.Equal(over, refused) {
		t.Errorf("the trial counts %v over the limit, but the twin refused %v", over, refused)
	}
	if observed.Requests != calls {
		t.Errorf("the trial has seen %d requests, want %d", observed.Requests, calls)
	}
	if len(observed.ByCause) != 2 {
		t.Errorf("got the causes %v, want both budgets", observed.ByCause)
	}
}

// The same random calls go to a trial and to a twin that enforces the same limits. Their balances must stay equal.
func TestATrialBehindTheProxyCountsWhatAnEnforcedTwinRefuses(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		burst  int64
		change func(*Config)
	}{
		"requests":    {burst: 3, change: func(c *Config) { c.NameBy = "model" }},
		"model calls": {burst: 2000, change: withModelLimits},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			trial, permitd := startTwin(t, true, test.burst, test.change)
			twin, _ := startTwin(t, false, test.burst, test.change)
			random := rand.New(rand.NewPCG(1, 2))
			var demand, unpaid int
			refused := map[string]int64{} // Its keys are semaphores and tenants.
			const calls = 30
			for i := range calls {
				model, tenant := fmt.Sprint("m", random.IntN(2)), fmt.Sprint("/t", random.IntN(3))
				used := 1
				if name == "model calls" {
					used += random.IntN(1500)
				}
				call := fmt.Sprintf(`{"model":%q,"max_tokens":%d,"usage":{"completion_tokens":%d}}`,
					model, 1+random.IntN(1000), used)

				trial.expectStatus(http.StatusOK, "POST", trial.url+tenant, call)
				response := must(send(t.Context(), "POST", twin.url+tenant, call))
				must(io.ReadAll(response.Body))

				demand += used
				semaphore := "svc/" + model
				if response.StatusCode == http.StatusTooManyRequests {
					refused[semaphore]++
					refused[tenant]++
					unpaid += used
				}
				trial.awaitFree(semaphore)
				twin.awaitFree(semaphore)
				got, want := trial.status(semaphore).Balances, twin.status(semaphore).Balances
				if !maps.Equal(got, want) {
					t.Fatalf("after call %d, %s, the balances are %v, and the twin's %v", i, call, got, want)
				}
			}

			expectObserved(t, trial, calls, refused)
			for metric, want := range map[string]int{"cost_total": demand, "cost_over_limit_total": unpaid} {
				line := fmt.Sprintf(`permitd_%s{budget="tokens",semaphore="svc/*"} %d`, metric, want)
				testenv.AwaitText(t, "\n"+line+"\n", func() string {
					_, text := trial.expectStatus(http.StatusOK, "GET", permitd+"/metrics", "")
					return text
				})
			}
		})
	}
}

// Each call is estimated above its tenant's burst. The proxy learns of a burst from a call, so the first call of a
// tenant is not cut, and the first after a change is cut to the old burst.
func TestATrialCutsAnEstimateToTheBurstOnceTheProxyKnowsIt(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), noWait, withModelLimits)
	define := func(largeBurst int64, observes bool) {
		limits := &client.Limits{ShareBudgets: map[string]map[string]client.Budget{
			"*":      {"own": {Rate: "1/24h", Burst: 5000, Counts: "tokens"}},
			"/large": {"own": {Rate: "1/24h", Burst: largeBurst, Counts: "tokens"}},
		}}
		must(f.client.Put(t.Context(), "svc/m", client.Definition{
			ShareBy: "path", Limits: limits, ObserveOnly: observes,
		}, 0))
	}
	total := 0
	expectEstimates := func(tenant string, estimates ...int) { // A reply without usage pays its estimate.
		t.Helper()
		for _, estimate := range estimates {
			f.expectStatus(http.StatusOK, "POST", f.url+tenant, `{"model":"m","max_tokens":8192}`)
			total += estimate
			f.awaitMetrics(fmt.Sprint(`cost_total{budget="tokens"} `, total))
			f.awaitFree("svc/m")
			must(f.client.Refill(t.Context(), "svc/m", client.Refill{}))
		}
	}
	const uncut = 8193 // This is max_tokens and one token of input.

	define(6000, true)
	expectEstimates("/small", uncut, 5000, 5000)
	expectEstimates("/large", uncut, 6000, 6000)
	expectEstimates("/small", 5000)
	if got := f.status("svc/m").Observed.OverLimit; got != 2 {
		t.Errorf("got %d calls over the limit, want 2, the first of each tenant", got)
	}

	define(7000, true)
	expectEstimates("/large", 6000, 7000)

	define(9000, false)
	expectEstimates("/large", 7000, uncut)
}
