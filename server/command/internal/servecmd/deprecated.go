package servecmd

import (
	"log/slog"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// deprecatedOptions holds the old flags of serve. Zero values keep the server's defaults.
type deprecatedOptions struct {
	maxRequests, maxConnections, metricsSemaphores int
	nodeTimeout                                    time.Duration
	wasmEngine                                     cli.WasmEngine
}

func (d *deprecatedOptions) addFlags(cmd *cobra.Command) {
	cli.AddHidden(cmd, func(flags *pflag.FlagSet) {
		flags.IntVar(&d.maxRequests, "max-requests", 0, "requests of one user at once")
		flags.IntVar(&d.maxConnections, "max-connections", 0, "open connections")
		flags.IntVar(&d.metricsSemaphores, "metrics-semaphores", 0, "semaphores with their own metrics")
		flags.DurationVar(&d.nodeTimeout, "node-timeout", 0, "ignored")
		flags.Var(&d.wasmEngine, "wasm-engine", "compiler or interpreter")
	})
}

func (d *deprecatedOptions) apply(cfg *server.Config, log *slog.Logger) error {
	if min(d.maxRequests, d.maxConnections, d.metricsSemaphores) < 0 {
		return cli.Misconfigured("--max-requests, --max-connections and --metrics-semaphores must not be negative")
	}
	if d.nodeTimeout != 0 {
		log.Warn("--node-timeout is deprecated and has no effect")
	}
	cfg.MaxRequests = d.maxRequests
	cfg.MaxConnections = d.maxConnections
	cfg.MetricsSemaphores = d.metricsSemaphores
	return nil
}
