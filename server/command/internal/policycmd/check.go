package policycmd

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

func newPolicyCheck() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use:     "check FILE",
		Short:   "Validate a policy module, without a server",
		Example: "  permitd policy check gold.wasm",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return tryModule(cmd, args[0], func(host *policies.Host, module []byte) error {
				report, err := host.Check(cmd.Context(), module)
				if err != nil {
					return err
				}
				return printReport(r, cmd.OutOrStdout(), client.Report(report))
			})
		},
	}
	cmd.Flags().BoolVar(&r.JSON, "json", false, "print JSON")
	return cmd
}

func printReport(r *cli.Remote, out io.Writer, report client.Report) error {
	if r.JSON {
		return cli.PrintJSON(out, report)
	}
	fmt.Fprintf(out, "sha256       %s\nsize         %d bytes\ncompile      %v\ninstantiate  %v\n",
		report.SHA256, report.Size, cli.Millis(report.CompileMS), time.Duration(report.InstantiateUS)*time.Microsecond)
	// The module was measured only if it answers without a configuration.
	if report.EvaluateNS > 0 {
		fmt.Fprintf(out, "memory       %d bytes an instance\nevaluate     %v\n",
			report.Memory, time.Duration(report.EvaluateNS))
	}
	for _, w := range report.Warnings {
		fmt.Fprintln(out, "warning     ", parse.Printable(w))
	}
	return nil
}
