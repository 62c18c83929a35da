package proxy

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
)

// These tests put the proxy in front of a language model. From proxy_test.go, start runs a permitd and a proxy, and
// withModelLimits charges each call's tokens to the semaphore svc/MODEL. The upstream scripted echoes the request's
// body, so a request carries the usage that its response reports.

func acceptWebSocket(w http.ResponseWriter, r *http.Request) {
	if ws, err := (&websocket.Upgrader{}).Upgrade(w, r, nil); err == nil {
		_ = ws.Close()
	}
}

// dial opens a WebSocket through the proxy, and returns the status of the handshake.
func (f *fixture) dial(path string) (status int) {
	url := "ws" + strings.TrimPrefix(f.url, "http") + path
	ws, response, err := websocket.DefaultDialer.DialContext(f.Context(), url, nil)
	if response == nil {
		f.Fatal(err)
	} else if err == nil {
		_ = ws.Close()
	}
	return response.StatusCode
}

func TestAWebSocketToAModelIsCountedAndLoggedAsMissingUsage(t *testing.T) {
	t.Parallel()
	for _, used := range []map[string]string{{"tokens": "llm"}, nil} {
		log := must(os.Create(filepath.Join(t.TempDir(), "log")))
		t.Cleanup(func() { _ = log.Close() })
		f := start(t, serve(t, acceptWebSocket), withModelLimits, func(c *Config) {
			c.Used = used
			c.Log = slog.New(slog.NewTextHandler(log, nil))
		})

		// The upstream refuses a plain GET, which lacks no usage.
		f.expectStatus(400, "GET", f.url+"/v1/realtime", "")
		f.awaitMetrics(`requests_total{outcome="served"} 1`, `missing_usage_total{budget="tokens"} 0`)

		if status := f.dial("/v1/realtime"); status != 101 {
			t.Fatalf("the WebSocket handshake got status %d, want 101", status)
		}
		f.awaitMetrics(`missing_usage_total{budget="tokens"} 1`)
		if text := string(must(os.ReadFile(log.Name()))); !strings.Contains(text, "--refuse-websockets") {
			t.Errorf("got the log %q, want it to name --refuse-websockets", text)
		}
	}
}

func TestAWebSocketAtAGeneratingPathCannotEscapeATokenBudget(t *testing.T) {
	t.Parallel()
	upstream := serve(t, acceptWebSocket)
	f := start(t, upstream, withModelLimits, func(c *Config) { c.Pass = []string{"GET /openai/responses"} })
	for path, want := range map[string]int{
		"/v1/responses": 426, "/v1/responses/": 426, "/openai/v1/responses?a=b": 426, "/openai/responses": 101,
	} {
		if got := f.dial(path); got != want {
			t.Errorf("a WebSocket at %s got status %d, want %d", path, got, want)
		}
	}
	if got := start(t, upstream).dial("/v1/responses"); got != 101 {
		t.Errorf("without a token budget, a WebSocket got status %d, want 101", got)
	}
}

func TestARefusedWebSocketGets426WithoutWaitingUnlessItsRoutePasses(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, acceptWebSocket), withModelLimits, func(c *Config) {
		c.RefuseWebSockets = true
		c.Pass = []string{"GET /events"}
	})
	if refused, passed := f.dial("/v1/realtime"), f.dial("/events"); refused != 426 || passed != 101 {
		t.Errorf("WebSockets got %d on a limited route and %d on a passed one, want 426 and 101", refused, passed)
	}
	f.awaitMetrics(`requests_total{outcome="invalid"} 1`, `wait_seconds_count 0`,
		`missing_usage_total{budget="tokens"} 0`)
}

func TestAStreamThatReportsAnErrorPaysTheCountsSeen(t *testing.T) {
	t.Parallel()
	const began = `{"type":"message_start","message":{"usage":{"input_tokens":9,"output_tokens":1}}}`
	tests := map[string]struct {
		events []string
		cost   int64
	}{
		"anthropic": {cost: 10, events: []string{began, `{"type":"error","error":{"type":"overloaded_error"}}`}},
		"responses": {cost: 0, events: []string{`{"type":"response.failed","response":{"usage":null}}`}},
		"chat":      {cost: 0, events: []string{`{"choices":[{}]}`, `{"error":{"message":"overloaded"}}`}},
		"ollama":    {cost: 0, events: []string{`{"error":"out of memory"}`}},
		"interactions": {cost: 7, events: []string{
			`{"event_type":"step.delta","metadata":{"total_usage":{"total_input_tokens":7}}}`,
			`{"event_type":"error"}`,
		}},
	}
	upstream := serve(t, func(w http.ResponseWriter, r *http.Request) {
		must(io.ReadAll(r.Body))
		w.Header().Set("Content-Type", "text/event-stream")
		for _, event := range tests[r.URL.Query().Get("of")].events {
			fmt.Fprintf(w, "data: %s\n\n", event)
		}
		w.(http.Flusher).Flush()
		if r.URL.Path == "/cut" {
			panic(http.ErrAbortHandler)
		}
	})
	f := start(t, upstream, withModelLimits)
	for name, test := range tests {
		for _, end := range []string{"/closed", "/cut"} {
			body := `{"max_tokens":32000,"model":"` + name + end + `"}`
			response, err := send(t.Context(), "POST", f.url+end+"?of="+name, body)
			if err == nil {
				_, _ = io.Copy(io.Discard, response.Body)
			}
			f.expectSpent("svc/"+name+end, test.cost)
		}
	}
	f.awaitMetrics(`requests_total{outcome="served"} 10`, `missing_usage_total{budget="tokens"} 0`)
}

// The first call uses the whole budget. The second must be refused, although it names no max_tokens to estimate from.
func TestABudgetOfOutputLimitsCallersThatNameNoMaximum(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), noWait, func(c *Config) {
		c.Estimate = map[string]string{"tokens": "llm:output"}
		c.Used = map[string]string{"tokens": "llm:output"}
	})
	f.expectStatus(200, "POST", f.url, `{"usage":{"completion_tokens":100000}}`)
	f.awaitFree("svc")
	f.expectStatus(429, "POST", f.url, `{}`)
}

func TestAzuresDeploymentNamesTheSemaphore(t *testing.T) {
	t.Parallel()
	byDeployment := func(c *Config) { c.NameBy = "deployment" }
	f := start(t, serve(t, scripted), byDeployment)
	for path, name := range map[string]string{
		"/openai/deployments/a/chat/completions": "a",
		"/deployments/b/embeddings":              "b",
		"/OpenAI//Deployments/x/../c/embeddings": "c",
		"/openai/v1/responses":                   "in-body",
	} {
		f.expectStatus(200, "POST", f.url+path, `{"model":"in-body"}`)
		f.expectSpent("svc/"+name, 1)
	}

	// A configured attribute wins over the path.
	f = start(t, serve(t, scripted), byDeployment, func(c *Config) {
		c.Request.Attributes = map[string]string{"deployment": "fixed"}
	})
	f.expectStatus(200, "POST", f.url+"/openai/deployments/a/embeddings", `{"model":"m"}`)
	f.expectSpent("svc/fixed", 1)
}

func TestTheAlertsAndTheDashboardNameMetricsThatTheProxyHas(t *testing.T) {
	t.Parallel()
	f := start(t, serve(t, scripted), withModelLimits)
	_, metrics := f.expectStatus(200, "GET", f.admin+"/metrics", "")
	var names []string
	for _, file := range []string{"prometheus/permitd.rules.yml", "grafana/permitd.json"} {
		text := string(must(os.ReadFile("../../../../deploy/" + file)))
		found := regexp.MustCompile(`permitd_proxy_\w+`).FindAllString(text, -1)
		if len(found) == 0 {
			t.Errorf("nothing in %s is about the proxy", file)
		}
		names = append(names, found...)
	}
	for _, name := range names {
		if !strings.Contains(metrics, "# TYPE "+name+" ") {
			t.Errorf("the proxy has no %s", name)
		}
	}
}
