package policycmd

import (
	"github.com/spf13/cobra"

	"github.com/permitd/permitd/policies"
)

// wasmEngineOf returns the engine that a command was told to use, or the default.
func wasmEngineOf(cmd *cobra.Command) policies.Engine {
	if f := cmd.Flag("wasm-engine"); f != nil {
		return policies.Engine(f.Value.String())
	}
	return ""
}
