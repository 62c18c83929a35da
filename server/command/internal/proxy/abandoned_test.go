package proxy

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/middleware"
)

// These tests cover what a caller pays if it gives up. They run on virtual time, with the fleet of overload_test.go.

// abandonedReply is the reply to a caller that leaves after 5 s. Its pieces are written from the time begins on.
type abandonedReply struct {
	status      int
	contentType string
	pieces      []string
	// begins is when the head is written, and gap is the time before each piece.
	begins, gap time.Duration
	trailer     string
}

// ServeHTTP stops at its first failed write, as io.Copy does.
func (a abandonedReply) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	must(io.ReadAll(r.Body))
	time.Sleep(a.begins)
	w.Header().Set("Content-Type", a.contentType)
	if a.trailer != "" {
		w.Header().Set("Trailer", "X-Tokens")
	}
	w.WriteHeader(max(a.status, http.StatusOK))
	for _, piece := range a.pieces {
		if http.NewResponseController(w).Flush() != nil {
			return
		}
		time.Sleep(a.gap)
		if _, err := io.WriteString(w, piece); err != nil {
			return
		}
	}
	w.Header().Set("X-Tokens", a.trailer)
}

func withTokens() client.Definition {
	budgets := map[string]client.Budget{"tokens": {Rate: "1/24h", Burst: 100_000}}
	return client.Definition{Limit: 1, Limits: &client.Limits{Budgets: budgets}}
}

// serveMiddleware serves a handler behind the proxy's limiter, and returns its URL.
func (p fleetProxy) serveMiddleware(t *testing.T, handler http.Handler) string {
	listener, url := listenOnPipe(t)
	server := &http.Server{Handler: p.limiter.Handler(handler)}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return url
}

// expectMetric checks the value of a series, whose name lacks the prefix permitd_proxy_.
func (p fleetProxy) expectMetric(t *testing.T, series string, want int) {
	t.Helper()
	metrics := httptest.NewRecorder()
	p.adminHandler().ServeHTTP(metrics, httptest.NewRequest("GET", "/metrics", nil))
	_, rest, _ := strings.Cut(metrics.Body.String(), "\npermitd_proxy_"+series+" ")
	if got, _, _ := strings.Cut(rest, "\n"); got != fmt.Sprint(want) {
		t.Errorf("%s is %q, want %d", series, got, want)
	}
}

// postAndLeave sends a request, and reads its response until it disconnects after 5 s.
func postAndLeave(t *testing.T, url, body string) {
	ctx, leave := context.WithTimeout(t.Context(), 5*time.Second)
	defer leave()
	if response, err := send(ctx, "POST", url, body); err == nil {
		_, _ = io.Copy(io.Discard, response.Body)
	}
}

// Each call is estimated at 100 tokens.
func TestACallerThatLeftPaysTheUsageOfAPlainReply(t *testing.T) {
	t.Parallel()
	const (
		late, brief = 10 * time.Second, 100 * time.Millisecond
		usage       = `"usage":{"prompt_tokens":60000,"completion_tokens":300}}`
	)
	filler := strings.Repeat("x", 40<<10)
	head := `{"id":"` + filler + `",`
	plain := []string{head, usage}
	for name, test := range map[string]struct {
		reply         abandonedReply
		used          string
		only          string
		cost, missing int
	}{
		"in one write": {reply: abandonedReply{begins: late, pieces: []string{head + usage}}, cost: 60300},
		"in pieces":    {reply: abandonedReply{begins: late, gap: brief, pieces: plain}, cost: 60300},
		"below the estimate": {
			reply: abandonedReply{begins: late, pieces: []string{head, `"usage":{"prompt_tokens":7}}`}}, cost: 7,
		},
		"left during the reply": {
			reply: abandonedReply{begins: 4850 * time.Millisecond, gap: brief, pieces: plain}, cost: 60300,
		},
		"a JSON field": {
			reply: abandonedReply{begins: late, pieces: plain}, used: "json:usage.completion_tokens", cost: 300,
		},
		"a trailer": {
			reply: abandonedReply{begins: late, pieces: []string{filler, filler}, trailer: "42"},
			used:  "header:X-Tokens", cost: 42,
		},
		"a cancelled handler's error pays the input": {
			reply: abandonedReply{begins: late, status: 502, pieces: []string{`{"error":"cancelled"}`}},
			only:  "middleware", cost: 1, missing: 1,
		},
		"an error page": {
			reply: abandonedReply{begins: late, status: 500, pieces: []string{filler, filler}}, only: "proxy",
		},
		"no usage": {reply: abandonedReply{begins: late, pieces: []string{head, `"a":1}`}}, cost: 100, missing: 1},
		"slower than the linger": {
			reply: abandonedReply{begins: late, gap: 2 * time.Second, pieces: plain}, cost: 100, missing: 1,
		},
		"later than the finish timeout": {
			reply: abandonedReply{begins: 25 * time.Second, pieces: plain}, only: "proxy", cost: 100, missing: 1,
		},
		"events are cut off": {cost: 100, missing: 1, reply: abandonedReply{
			begins: late, gap: brief, contentType: "text/event-stream",
			pieces: []string{"data: " + head + "\"a\":1}\n\n", "data: {" + usage + "\n\n"},
		}},
		"a streamed array is cut off": {cost: 100, missing: 1, reply: abandonedReply{
			begins: late, gap: brief, pieces: []string{"[" + head + `"a":1},`, "{" + usage + "]"},
		}},
		"unlabelled lines are cut off": {cost: 100, missing: 1, reply: abandonedReply{
			begins: late, gap: brief, pieces: []string{"{}\n{}\n" + head, usage},
		}},
	} {
		for _, way := range []string{"proxy", "middleware"} {
			if test.only != "" && test.only != way {
				continue
			}
			t.Run(name+"/"+way, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := startFleet(t, withTokens(), test.reply.ServeHTTP)
					p := f.startProxy(func(c *Config) {
						withModelLimits(c)
						c.NameBy = ""
						c.FinishTimeout = 15 * time.Second
						if test.used != "" {
							c.Used["tokens"] = test.used
						}
					})
					if way == "middleware" {
						p.url = p.serveMiddleware(t, test.reply)
					}

					postAndLeave(t, p.url, `{"max_tokens":99}`)

					f.expectInUseAfter(25*time.Second, 0)
					if got := 100_000 - f.statusAfter(0).Balances["tokens"]; got != int64(test.cost) {
						t.Errorf("the call paid %d tokens, want %d", got, test.cost)
					}
					p.expectMetric(t, `missing_usage_total{budget="tokens"}`, test.missing)
					p.expectMetric(t, `requests_total{outcome="aborted"}`, 1)
				})
			})
		}
	}
}

// The disconnect behind a large body shows only after the grant, which has charged all budgets by then.
func TestACallerThatLeftInTheQueuePaysNothing(t *testing.T) {
	t.Parallel()
	for _, size := range []int{100, 3 << 20} {
		synctest.Test(t, func(t *testing.T) {
			svc := withTokens()
			svc.Limits.Budgets["requests"] = client.Budget{Rate: "1/24h", Burst: 10}
			svc.Limits.Budgets["daily"] = client.Budget{Rate: "1/24h", Burst: 10, Counts: "calls"}
			f := startFleet(t, svc, func(http.ResponseWriter, *http.Request) { t.Error("the upstream was called") })
			p := f.startProxy(func(c *Config) {
				c.Request.Cost = map[string]int64{"tokens": 500}
				c.Used = map[string]string{"tokens": "header:X-Tokens"}
			})
			holder := must(f.operator.Acquire(t.Context(), "svc", client.Request{}))
			want := f.statusAfter(0).Balances

			postAndLeave(t, p.url, strings.Repeat("x", size))
			time.Sleep(time.Second)
			testenv.NoError(t, holder.Release())

			f.expectInUseAfter(time.Second, 0)
			if diff := cmp.Diff(want, f.statusAfter(0).Balances); diff != "" {
				t.Errorf("balances after a body of %d bytes (-want +got):\n%s", size, diff)
			}
			p.expectMetric(t, fmt.Sprintf("requests_total{outcome=%q}", middleware.Left), 1)
			p.expectMetric(t, `cost_total{budget="tokens"}`, 0)
		})
	}
}
