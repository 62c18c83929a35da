package server

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/permitd/permitd/engine/testenv"
)

func TestARequestHasASpanWithWhatItsTimeWentInto(t *testing.T) {
	t.Parallel()
	spans := tracetest.NewSpanRecorder()
	s := serve(t, func(c *Config) { c.Traces = trace.NewTracerProvider(trace.WithSpanProcessor(spans)) })
	lease := s.mustAcquire("db", "limit=1")
	go func() {
		s.awaitText(`"id"`, db+"/waiters")
		s.expectStatus(200, "POST", "/v1/release", "lease="+lease)
	}()
	request, err := http.NewRequestWithContext(t.Context(), "POST", s.url+db+"/acquire", strings.NewReader("wait=1m"))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")
	answer, err := testenv.HTTP.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	_ = answer.Body.Close()
	const route = "POST /v1/semaphores/:name/acquire"
	parents := map[string]string{}
	testenv.Await(t, "the request has its span", func() (map[string]string, bool) {
		names := map[string]string{"b7ad6b7169203331": "the client's"}
		for _, span := range spans.Ended() {
			names[span.SpanContext().SpanID().String()] = span.Name()
		}
		for _, span := range spans.Ended() {
			if span.SpanContext().TraceID().String() == "0af7651916cd43dd8448eb211c80319c" {
				parents[span.Name()] = names[span.Parent().SpanID().String()]
			}
		}
		return parents, parents[route] != ""
	})
	want := map[string]string{route: "the client's", "acquire": route, "wait": "acquire", "commit": "acquire"}
	for span, parent := range want {
		assertEqual(t, "parent of the span "+span, parents[span], parent)
	}
}

func TestNoSpanHasTheSecretOfALeaseStringInAPath(t *testing.T) {
	t.Parallel()
	spans := tracetest.NewSpanRecorder()
	s := serve(t, func(c *Config) { c.Traces = trace.NewTracerProvider(trace.WithSpanProcessor(spans)) })
	lease := s.mustAcquire("db", "limit=1&ttl=1h")
	id, secret, _ := strings.Cut(lease, ".")
	for path, status := range map[string]int{
		db + "/leases/" + lease:                  200,
		"/v1/semaphores/" + lease + "/leases/db": 404, // the arguments of permitd break were swapped
	} {
		request, err := http.NewRequestWithContext(t.Context(), "DELETE", s.url+path, nil)
		if err != nil {
			t.Fatal(err)
		}
		answer, err := testenv.HTTP.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		_ = answer.Body.Close()
		if answer.StatusCode != status {
			t.Errorf("%s: got %s, want %d", path, answer.Status, status)
		}
	}
	exported := testenv.Await(t, "both requests have a span with the lease's ID", func() (string, bool) {
		text, _ := json.Marshal(tracetest.SpanStubsFromReadOnlySpans(spans.Ended()))
		return string(text), strings.Count(string(text), "/"+id) == 2
	})
	assertLacks(t, exported, secret)
}
