package command

// This file has the flags and commands that only scripts written for release 0.1 use. The help hides them, and
// deploy/upgrade/README.md lists them.

import (
	"errors"
	"log/slog"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server"
)

// deprecatedOptions holds the old flags of serve. Zero values keep the server's defaults.
type deprecatedOptions struct {
	maxRequests, maxConnections, metricsSemaphores int
	nodeTimeout                                    time.Duration
	wasmEngine                                     wasmEngine
}

func (d *deprecatedOptions) addFlags(cmd *cobra.Command) {
	addHidden(cmd, func(flags *pflag.FlagSet) {
		flags.IntVar(&d.maxRequests, "max-requests", 0, "requests of one user at once")
		flags.IntVar(&d.maxConnections, "max-connections", 0, "open connections")
		flags.IntVar(&d.metricsSemaphores, "metrics-semaphores", 0, "semaphores with their own metrics")
		flags.DurationVar(&d.nodeTimeout, "node-timeout", 0, "ignored")
		flags.Var(&d.wasmEngine, "wasm-engine", "compiler or interpreter")
	})
}

func (d *deprecatedOptions) apply(cfg *server.Config, log *slog.Logger) error {
	if min(d.maxRequests, d.maxConnections, d.metricsSemaphores) < 0 {
		return misconfigured("--max-requests, --max-connections and --metrics-semaphores must not be negative")
	}
	if d.nodeTimeout != 0 {
		log.Warn("--node-timeout is deprecated and has no effect")
	}
	cfg.MaxRequests = d.maxRequests
	cfg.MaxConnections = d.maxConnections
	cfg.MetricsSemaphores = d.metricsSemaphores
	return nil
}

// wasmEngine is the value of --wasm-engine.
type wasmEngine struct{ policies.Engine }

func (e *wasmEngine) String() string { return string(e.Engine) }
func (e *wasmEngine) Type() string   { return "engine" }

func (e *wasmEngine) Set(name string) error {
	e.Engine = policies.Engine(name)
	if e.Engine != policies.Compiler && e.Engine != policies.Interpreter {
		return errors.New("must be compiler or interpreter")
	}
	return nil
}

// wasmEngineOf returns the engine that a command was told to use, or the default.
func wasmEngineOf(cmd *cobra.Command) policies.Engine {
	if f := cmd.Flag("wasm-engine"); f != nil {
		return policies.Engine(f.Value.String())
	}
	return ""
}

func addHidden(cmd *cobra.Command, define func(*pflag.FlagSet)) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	define(flags)
	flags.VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	cmd.Flags().AddFlagSet(flags)
}

// addDeprecated extends the finished tree of commands.
func addDeprecated(root *cobra.Command) {
	find := func(path ...string) *cobra.Command {
		// All these commands exist.
		cmd, _, _ := root.Find(path)
		return cmd
	}
	alias := func(cmd *cobra.Command, old, name string) {
		cmd.Flags().SetNormalizeFunc(func(_ *pflag.FlagSet, given string) pflag.NormalizedName {
			if given == old {
				given = name
			}
			return pflag.NormalizedName(given)
		})
	}
	root.Version = Version
	addHidden(root, func(flags *pflag.FlagSet) { flags.BoolP("version", "v", false, "print the version") })

	eval := find("policy", "eval")
	alias(find("policy", "put"), "sha256", "version")
	addHidden(eval, func(flags *pflag.FlagSet) {
		flags.VarP(eval.Flag("permits").Value, "requested", "n", "use --permits")
	})
	addHidden(find("policy", "rm"), func(flags *pflag.FlagSet) { flags.Bool("json", false, "nothing is printed") })
	for _, cmd := range []*cobra.Command{find("policy", "check"), eval} {
		addHidden(cmd, func(flags *pflag.FlagSet) {
			flags.Var(&wasmEngine{}, "wasm-engine", "compiler or interpreter")
		})
	}

	find("health").Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 {
			return cmd.Flags().Set("url", args[0])
		}
		return cobra.NoArgs(cmd, args)
	}
	find("nodes").AddCommand(&cobra.Command{
		Use: "readmit NODE", Hidden: true, DisableFlagParsing: true,
		RunE: func(*cobra.Command, []string) error {
			return errors.New("not_needed: the leader refills a node by itself; permitd nodes shows the progress")
		},
	})
}
