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

func acceptWebSocket(w http.ResponseWriter, r *http.Request) {
	if ws, err := (&websocket.Upgrader{}).Upgrade(w, r, nil); err == nil {
		_ = ws.Close()
	}
}

func (r *fixture) dial(path string) (status int) {
	ws, response, err := websocket.DefaultDialer.DialContext(r.Context(), "ws"+strings.TrimPrefix(r.url, "http")+path, nil)
	if response == nil {
		r.Fatal(err)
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
		r := start(t, serve(t, acceptWebSocket), withModelLimits, func(c *Config) { c.Used, c.Log = used, slog.New(slog.NewTextHandler(log, nil)) })
		r.expectStatus(400, "GET", r.url+"/v1/responses", "")
		r.awaitMetrics(`requests_total{outcome="served"} 1`, `missing_usage_total{budget="tokens"} 0`)
		if status := r.dial("/v1/responses"); status != 101 {
			t.Fatalf("the WebSocket handshake got status %d, want 101", status)
		}
		r.awaitMetrics(`missing_usage_total{budget="tokens"} 1`)
		if text := string(must(os.ReadFile(log.Name()))); !strings.Contains(text, "--refuse-websockets") {
			t.Errorf("got the log %q, want it to name --refuse-websockets", text)
		}
	}
}

func TestARefusedWebSocketGets426WithoutWaitingUnlessItsRoutePasses(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, acceptWebSocket), withModelLimits, func(c *Config) { c.RefuseWebSockets, c.Pass = true, []string{"GET /events"} })
	if refused, passed := r.dial("/v1/responses"), r.dial("/events"); refused != 426 || passed != 101 {
		t.Errorf("WebSockets got %d on a limited route and %d on a passed one, want 426 and 101", refused, passed)
	}
	r.awaitMetrics(`requests_total{outcome="invalid"} 1`, `wait_seconds_count 0`, `missing_usage_total{budget="tokens"} 0`)
}

func TestAStreamThatReportsAnErrorPaysTheCountsSeen(t *testing.T) {
	t.Parallel()
	const began = `{"type":"message_start","message":{"usage":{"input_tokens":9,"output_tokens":1}}}`
	tests := map[string]struct {
		events []string
		cost   int64
	}{
		"anthropic":    {[]string{began, `{"type":"error","error":{"type":"overloaded_error"}}`}, 10},
		"responses":    {[]string{`{"type":"response.failed","response":{"usage":null}}`}, 0},
		"chat":         {[]string{`{"choices":[{}]}`, `{"error":{"message":"overloaded"}}`}, 0},
		"ollama":       {[]string{`{"error":"out of memory"}`}, 0},
		"interactions": {[]string{`{"event_type":"step.delta","metadata":{"total_usage":{"total_input_tokens":7}}}`, `{"event_type":"error"}`}, 7},
	}
	r := start(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		must(io.ReadAll(r.Body))
		w.Header().Set("Content-Type", "text/event-stream")
		for _, event := range tests[r.URL.Query().Get("of")].events {
			fmt.Fprintf(w, "data: %s\n\n", event)
		}
		w.(http.Flusher).Flush()
		if r.URL.Path == "/cut" {
			panic(http.ErrAbortHandler)
		}
	}), withModelLimits)
	for name, test := range tests {
		for _, end := range []string{"/closed", "/cut"} {
			if response, err := send(t.Context(), "POST", r.url+end+"?of="+name, `{"max_tokens":32000,"model":"`+name+end+`"}`); err == nil {
				_, _ = io.Copy(io.Discard, response.Body)
			}
			r.expectSpent("svc/"+name+end, test.cost)
		}
	}
	r.awaitMetrics(`requests_total{outcome="served"} 10`, `missing_usage_total{budget="tokens"} 0`)
}

func TestABudgetOfOutputLimitsCallersThatNameNoMaximum(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), noWait, func(c *Config) {
		c.Estimate, c.Used = map[string]string{"tokens": "llm:output"}, map[string]string{"tokens": "llm:output"}
	})
	r.expectStatus(200, "POST", r.url, `{"usage":{"completion_tokens":100000}}`)
	r.awaitFree("svc")
	r.expectStatus(429, "POST", r.url, `{}`)
}

func TestAzuresDeploymentNamesTheSemaphore(t *testing.T) {
	t.Parallel()
	byDeployment := func(c *Config) { c.NameBy = "deployment" }
	r := start(t, serve(t, scripted), byDeployment)
	for path, name := range map[string]string{
		"/openai/deployments/a/chat/completions": "a", "/deployments/b/embeddings": "b", "/OpenAI//Deployments/x/../c/embeddings": "c",
		"/openai/v1/responses": "in-body",
	} {
		r.expectStatus(200, "POST", r.url+path, `{"model":"in-body"}`)
		r.expectSpent("svc/"+name, 1)
	}
	r = start(t, serve(t, scripted), byDeployment, func(c *Config) { c.Request.Attributes = map[string]string{"deployment": "fixed"} })
	r.expectStatus(200, "POST", r.url+"/openai/deployments/a/embeddings", `{"model":"m"}`)
	r.expectSpent("svc/fixed", 1)
}

func TestTheAlertsAndTheDashboardNameMetricsThatTheProxyHas(t *testing.T) {
	t.Parallel()
	r := start(t, serve(t, scripted), withModelLimits)
	_, metrics := r.expectStatus(200, "GET", r.admin+"/metrics", "")
	var names []string
	for _, file := range []string{"prometheus/permitd.rules.yml", "grafana/permitd.json"} {
		text := string(must(os.ReadFile("../../../deploy/" + file)))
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
