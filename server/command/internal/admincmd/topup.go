package admincmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// NewTopUp returns the command permitd topup.
func NewTopUp() *cobra.Command {
	r := &cli.Remote{}
	var share string
	var undo bool
	cmd := &cobra.Command{
		Use:   "topup NAME BUDGET AMOUNT",
		Short: "Raise a quota until its period ends, or add to a rate up to its burst",
		Long: "Adds an amount to one balance, and leaves the definition as it is.\n" +
			"A quota is that much higher until its hour, day or month ends. A rate holds no more than its burst.\n" +
			"The amount is added each time that you run the command.",
		Example: "  permitd topup api/acme tokens 50k\n  permitd topup api tokens 50k --share acme",
		Args:    cobra.ExactArgs(3),
		RunE: func(cmd *cobra.Command, args []string) error {
			amount, err := parse.Amount(args[2])
			if err != nil {
				return fmt.Errorf("AMOUNT: %w", err)
			}
			if cmd.Flags().Changed("share") && share == "" { // An unset variable gives an empty value.
				return errors.New("--share is empty; leave it out for the common budget")
			}
			if undo {
				amount = -amount
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				result, err := c.TopUp(ctx, args[0], client.TopUp{Budget: args[1], Share: share, Amount: amount})
				if err != nil {
					return explainFailedTopUp(err, args[0])
				}
				warnAll(cmd, result.Warnings)
				if r.JSON {
					return cli.PrintJSON(cmd.OutOrStdout(), result)
				}
				owner := args[0]
				if share != "" {
					owner = "the tenant " + share
				}
				return printTopUp(cmd.OutOrStdout(), &result, parse.Printable(args[1]+" of "+owner), undo)
			})
		},
	}
	cmd.Flags().StringVar(&share, "share", "", "the tenant whose own budget it is (default: the common budget)")
	cmd.Flags().BoolVar(&undo, "undo", false, "take back that much of a quota's top-ups in this period")
	r.AddOutputFlags(cmd)
	return cmd
}

// explainFailedTopUp warns against a blind retry, unless the server has refused the top-up.
func explainFailedTopUp(err error, name string) error {
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Status < http.StatusInternalServerError {
		return explainMissingRoute(err, name)
	}
	return fmt.Errorf("%w\nthe top-up may have been applied, so check the balance before you repeat it", err)
}

func printTopUp(out io.Writer, t *client.ToppedUp, balance string, undo bool) error {
	text := fmt.Sprintf("Added %d to %s.", t.Added, balance)
	if undo {
		text = fmt.Sprintf("Took back %d from %s.", -t.Added, balance)
	}
	text += fmt.Sprintf(" The balance is %d of %d.", t.Remaining, t.Capacity)
	if t.TopUp > 0 {
		text += fmt.Sprintf(" The quota of %d is raised by %d until its period ends.", t.Quota-t.TopUp, t.TopUp)
	}
	_, err := fmt.Fprintln(out, cli.Wrap(text, cli.TextWidth(out), "\n"))
	return err
}
