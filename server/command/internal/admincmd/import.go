package admincmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/command/internal/declare"
	"github.com/permitd/permitd/server/internal/parse"
)

// exitDrift is the exit code of import --dry-run --exit-code when the server differs from the file, as for git diff.
const exitDrift = 1

// NewImport returns the command permitd import.
func NewImport() *cobra.Command {
	r := &cli.Remote{}
	im := &declare.Importer{LowerFlag: "permitd import --lower"}
	var exitOnDrift bool
	cmd := &cobra.Command{
		Use:   "import FILE",
		Short: "Declare the semaphores, templates and policies of a YAML file",
		Long: `Declares the semaphores, templates and policies of a YAML file, as permitd export writes it, and without --prune leaves others alone.
Repeating it changes nothing. Errors have line numbers: syntax and spelling errors come first, then those that the server finds.`,
		Example: `  printf 'semaphores:\n  exports: {limit: 5}\n' | permitd import -
  permitd import ci.yaml --lower --prune --prefix ci/ --dry-run`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			// An empty prefix is refused, because it may come from an unset shell variable, and would match all names.
			validPrefix := im.Prefix != "" && !strings.Contains(im.Prefix, "*")
			if cmd.Flags().Changed("prefix") && !im.Prune {
				return errors.New("--prefix is not a filter: it only limits what --prune deletes. " +
					"To import fewer definitions, pass a file that has only those")
			}
			if cmd.Flags().Changed("prefix") && !validPrefix {
				return errors.New("--prefix must be a name prefix without a *, such as ci/")
			}
			if exitOnDrift && !im.DryRun {
				return errors.New("--exit-code needs --dry-run")
			}
			file, err := readDefinitions(cmd, args[0], im)
			if err != nil {
				return err
			}
			differs := false
			im.Report = func(change string) {
				differs = true
				fmt.Fprintln(cmd.OutOrStdout(), parse.Printable(hideImpliedLimit(cmd.OutOrStdout(), change)))
			}
			im.HideImpliedLimit = cli.IsTerminal(cmd.ErrOrStderr())
			im.Warn = cli.WarnerOf(cmd)
			r.Log = cli.WarningLog(im.ForwardWarning)
			return r.CallServer(cmd, cli.UploadTimeout, func(ctx context.Context, c *client.Client) error {
				err := im.Import(ctx, c, file)
				problems, ok := errors.AsType[*declare.Problems](err)
				// Without --lower, a lower limit in the file is an error. For --exit-code, it is a difference.
				onlyLowerLimits := ok && problems.OnlyLimits
				otherDifference := err == nil && (differs || im.PauseDiffers)
				drifted := onlyLowerLimits || otherDifference
				if exitOnDrift && drifted {
					return cli.ExitWith(exitDrift, err)
				}
				if err == nil && im.DryRun && !differs {
					fmt.Fprintln(cmd.ErrOrStderr(), "permitd: nothing would change")
				}
				return declare.WithExitCode(err)
			})
		},
	}
	cmd.Flags().BoolVar(&im.DryRun, "dry-run", false,
		"print each change with its old and new value, and change nothing; the scope read is enough")
	cmd.Flags().BoolVar(&exitOnDrift, "exit-code", false,
		"with --dry-run, exit with 1 if the server differs from the file")
	cmd.Flags().BoolVar(&im.Lower, "lower", false,
		"also lower limits")
	cmd.Flags().BoolVar(&im.Prune, "prune", false,
		"remove the declared semaphores, templates and bindings that the file lacks")
	cmd.Flags().StringVar(&im.Prefix, "prefix", "",
		"prune only names with this prefix")
	r.AddConnectionFlags(cmd)
	return cmd
}

// readDefinitions reads the file of an import, and the modules that it names.
func readDefinitions(cmd *cobra.Command, path string, im *declare.Importer) (*declare.File, error) {
	file, err := declare.ReadInput(cmd, path)
	if err != nil {
		return nil, err
	}
	if im.Prune {
		if err := im.CheckNotEmpty(file); err != nil {
			return nil, cli.ExitWith(cli.ExitData, err)
		}
	}
	if file.Empty() {
		fmt.Fprintln(cmd.ErrOrStderr(), "permitd: the file is empty: nothing to import")
	}
	return file, nil
}
