package server

import (
	"context"
	"net/http"
	"regexp"
	"strings"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/cluster"
	"github.com/permitd/permitd/server/internal/httpio"
)

// traced wraps h to record an OpenTelemetry span for each request, named after its route. It leaves out health checks,
// and the long-lived connections of peers and lease channels. withSpan traces the acquires on a lease channel.
func (s *Server) traced(h http.Handler) http.Handler {
	if s.cfg.Traces == nil {
		return h
	}
	redacted := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		redactSpan(r)
		h.ServeHTTP(w, r)
	})
	return otelhttp.NewHandler(redacted, "permitd",
		otelhttp.WithTracerProvider(s.cfg.Traces),
		otelhttp.WithPropagators(propagation.TraceContext{}),
		otelhttp.WithFilter(func(r *http.Request) bool {
			return !isHealthCheck(r) && r.URL.Path != cluster.Path && r.URL.Path != httpio.ChannelPath
		}))
}

// redactSpan takes secrets out of the span of r. otelhttp has recorded the request as it came, and a later attribute
// replaces an earlier one.
func redactSpan(r *http.Request) {
	span := trace.SpanFromContext(r.Context())
	span.SetAttributes(attribute.String("url.path", withoutSecrets(r.URL.Path)))
	if r.URL.RawQuery != "" {
		span.SetAttributes(attribute.String("url.query", withoutValues(r.URL.RawQuery)))
	}
	// The SDK's spans can list their other attributes, some of which come from headers.
	if recorded, ok := span.(interface{ Attributes() []attribute.KeyValue }); ok {
		for _, a := range recorded.Attributes() {
			if text := a.Value.AsString(); secretString.MatchString(text) {
				span.SetAttributes(a.Key.String(withoutSecrets(text)))
			}
		}
	}
}

// parameterName matches the beginning of a query's parameter, if that looks like a name rather than a token.
var parameterName = regexp.MustCompile(`^[a-z_.]+=`)

// withoutValues turns the query wait=1m&key=k into wait=REDACTED&key=REDACTED. No value is kept, because a token of
// the tokens file or an idempotency key can be any text.
func withoutValues(query string) string {
	parameters := strings.Split(query, "&")
	for i, parameter := range parameters {
		parameters[i] = parameterName.FindString(parameter) + "REDACTED"
	}
	return strings.Join(parameters, "&")
}

// withSpan wraps the callback of a request for permits, so that a span is recorded when the request is granted, is
// refused or fails. A cancelled request gets no span.
func (s *Server) withSpan(ctx context.Context, wants []engine.Want, onEvent func(engine.Event)) func(engine.Event) {
	if s.cfg.Traces == nil {
		return onEvent
	}
	at := time.Now()
	return func(e engine.Event) {
		if e.Granted != nil || e.Refused != nil || e.Failed != nil {
			s.traceAcquire(ctx, at, wants, e)
		}
		onEvent(e)
	}
}

// traceAcquire records the span of an acquire that began at start and has just ended with e. Its child spans are
// reconstructed from the durations in e. All time that was not spent in the policy or the queue counts as the commit.
func (s *Server) traceAcquire(ctx context.Context, start time.Time, wants []engine.Want, e engine.Event) {
	names := make([]string, len(wants))
	for i, want := range wants {
		names[i] = withoutSecrets(want.Semaphore)
	}
	tracer := s.cfg.Traces.Tracer("permitd")
	ctx, acquire := tracer.Start(ctx, "acquire", trace.WithTimestamp(start),
		trace.WithAttributes(attribute.StringSlice("semaphores", names), attribute.Bool("granted", e.Granted != nil)))
	defer acquire.End()
	steps := []struct {
		name string
		took time.Duration
	}{
		{"policy", e.Took.Policy},
		{"wait", e.Took.Wait},
		{"commit", time.Since(start) - e.Took.Policy - e.Took.Wait},
	}
	at := start
	for _, step := range steps {
		if step.took > 0 {
			_, span := tracer.Start(ctx, step.name, trace.WithTimestamp(at))
			at = at.Add(step.took)
			span.End(trace.WithTimestamp(at))
		}
	}
}
