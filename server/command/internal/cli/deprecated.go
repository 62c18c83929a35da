package cli

// This file has what several commands need for the hidden flags of release 0.1.

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/policies"
)

// WasmEngine is the value of --wasm-engine.
type WasmEngine struct{ policies.Engine }

// String returns the name of the engine, or "" for the default.
func (e *WasmEngine) String() string { return string(e.Engine) }

// Type returns what pflag calls the value.
func (e *WasmEngine) Type() string { return "engine" }

// Set accepts compiler and interpreter.
func (e *WasmEngine) Set(name string) error {
	e.Engine = policies.Engine(name)
	if e.Engine != policies.Compiler && e.Engine != policies.Interpreter {
		return errors.New("must be compiler or interpreter")
	}
	return nil
}

// AddHidden adds the flags that define makes, and hides them from the help.
func AddHidden(cmd *cobra.Command, define func(*pflag.FlagSet)) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	define(flags)
	flags.VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	cmd.Flags().AddFlagSet(flags)
}
