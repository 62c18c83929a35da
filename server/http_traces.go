package server

import (
	"context"
	"net/http"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/permitd/permitd/engine"
)

// traced has a span around each request, which otelhttp names after its Pattern. Not around health checks, nor around
// connections that last: requests for permits over a lease channel have a span of their own.
func (s *Server) traced(h http.Handler) http.Handler {
	if s.cfg.Traces == nil {
		return h
	}
	withoutSecret := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// otelhttp has recorded the path as it came, and a later attribute replaces an earlier one.
		trace.SpanFromContext(r.Context()).SetAttributes(attribute.String("url.path", withoutLeaseSecret(r.URL.Path)))
		h.ServeHTTP(w, r)
	})
	return otelhttp.NewHandler(withoutSecret, "permitd",
		otelhttp.WithTracerProvider(s.cfg.Traces),
		otelhttp.WithPropagators(propagation.TraceContext{}),
		otelhttp.WithFilter(func(r *http.Request) bool {
			return !isHealthCheck(r) && r.URL.Path != replicaPath && r.URL.Path != channelPath
		}))
}

// withSpan wraps onEvent to record a span, in which are the policy, the wait in line and the commit. A request that is
// cancelled has none.
func (s *Server) withSpan(ctx context.Context, wants []engine.Want, onEvent func(engine.Event)) func(engine.Event) {
	if s.cfg.Traces == nil {
		return onEvent
	}
	at := time.Now()
	return func(e engine.Event) {
		if e.Granted != nil || e.Refused != nil || e.Failed != nil {
			s.trace(ctx, at, wants, e)
		}
		onEvent(e)
	}
}

func (s *Server) trace(ctx context.Context, at time.Time, wants []engine.Want, e engine.Event) {
	names := make([]string, len(wants))
	for i, want := range wants {
		names[i] = want.Semaphore
	}
	tracer := s.cfg.Traces.Tracer("permitd")
	ctx, acquire := tracer.Start(ctx, "acquire", trace.WithTimestamp(at),
		trace.WithAttributes(attribute.StringSlice("semaphores", names), attribute.Bool("granted", e.Granted != nil)))
	defer acquire.End()
	for _, step := range []struct {
		name string
		took time.Duration
	}{{"policy", e.Took.Policy}, {"wait", e.Took.Wait}, {"commit", time.Since(at) - e.Took.Policy - e.Took.Wait}} {
		if step.took > 0 {
			_, span := tracer.Start(ctx, step.name, trace.WithTimestamp(at))
			at = at.Add(step.took)
			span.End(trace.WithTimestamp(at))
		}
	}
}
