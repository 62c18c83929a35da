package servecmd

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.37.0"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// startTraces sends spans to the endpoint in OpenTelemetry's variables. It returns nil if there is none. The SDK reads
// the other variables by itself.
func startTraces(ctx context.Context, version string, log *slog.Logger) (*trace.TracerProvider, error) {
	if !tracesWanted(log) {
		return nil, nil
	}
	exporter, err := newExporter(ctx, log)
	if err != nil {
		return nil, cli.Misconfigured("OTEL_EXPORTER_OTLP_ENDPOINT: %w", err)
	}
	about, err := resource.New(ctx,
		resource.WithAttributes(semconv.ServiceName("permitd"), semconv.ServiceVersion(version)),
		resource.WithHost(),
		resource.WithFromEnv())
	if errors.Is(err, resource.ErrPartialResource) {
		log.Warn("OTEL_RESOURCE_ATTRIBUTES has a stray comma or an entry that is not key=value, which is ignored")
	} else if err != nil {
		return nil, cli.Misconfigured("OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	return trace.NewTracerProvider(trace.WithBatcher(exporter), trace.WithResource(about)), nil
}

// tracesFlushTimeout is how long a shutdown waits for the collector.
const tracesFlushTimeout = 500 * time.Millisecond

// stopTraces sends the spans that are left, unless the collector is slow or down.
func stopTraces(traces *trace.TracerProvider, log *slog.Logger) {
	ctx, cancel := context.WithTimeout(context.Background(), tracesFlushTimeout)
	defer cancel()
	if err := traces.Shutdown(ctx); err != nil {
		log.Warn("the last spans were not sent", "error", err)
	}
}

// tracesWanted reads the switches that OpenTelemetry specifies and its Go SDK leaves to the program.
func tracesWanted(log *slog.Logger) bool {
	hasEndpoint := otelSetting("EXPORTER_OTLP_ENDPOINT") != "" || otelSetting("EXPORTER_OTLP_TRACES_ENDPOINT") != ""
	if otelSetting("SDK_DISABLED") == "true" || !hasEndpoint {
		return false
	}
	exporters := cmp.Or(otelSetting("TRACES_EXPORTER"), "otlp")
	wanted := slices.Contains(strings.Split(exporters, ","), "otlp")
	if !wanted && exporters != "none" {
		log.Warn("no traces are sent: OTEL_TRACES_EXPORTER must be otlp or none", "value", exporters)
	}
	return wanted
}

func newExporter(ctx context.Context, log *slog.Logger) (trace.SpanExporter, error) {
	protocol := cmp.Or(otelSetting("EXPORTER_OTLP_TRACES_PROTOCOL"), otelSetting("EXPORTER_OTLP_PROTOCOL"))
	switch protocol {
	case "grpc":
		return otlptracegrpc.New(ctx)
	case "", "http/protobuf", "http/json":
	default:
		// An unknown protocol is no reason to stop serving.
		log.Warn("traces are sent as http/protobuf: OTEL_EXPORTER_OTLP_PROTOCOL must be that, http/json or grpc",
			"value", protocol)
	}
	return otlptracehttp.New(ctx)
}

// otelSetting returns a variable in lower case and without spaces.
func otelSetting(name string) string {
	return strings.ToLower(strings.ReplaceAll(os.Getenv("OTEL_"+name), " ", ""))
}
