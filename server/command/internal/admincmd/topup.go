package admincmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// topUpAttemptTimeout is how long a top-up with a key waits for one answer before it is sent again.
const topUpAttemptTimeout = 10 * time.Second

var errNegativeTopUp = errors.New("AMOUNT cannot be negative; to take a top-up back, pass the amount with --undo")

// NewTopUp returns the command permitd topup. It is separate from refill, which fills a budget completely: if the
// amount were an option of refill, an unset shell variable could give away a whole quota.
func NewTopUp() *cobra.Command {
	r := &cli.Remote{}
	var t client.TopUp
	var undo bool
	cmd := &cobra.Command{
		Use:   "topup NAME BUDGET AMOUNT",
		Short: "Raise a quota until its period ends, or add to a rate up to its burst",
		Long: "Adds an amount to one balance, and leaves the definition as it is.\n" +
			"A quota is that much higher until its hour, day or month ends. A rate holds no more than its burst.\n" +
			"Without --key, the amount is added each time that you run the command.\n" +
			"With --key, it is added once, and the command retries for up to 30 s while no server answers.",
		Example: "  permitd topup api/acme tokens 50k\n  permitd topup api tokens 50k --share acme --key invoice-1041",
		Args:    cobra.ExactArgs(3),
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.HasPrefix(args[2], "-") {
				return errNegativeTopUp
			}
			amount, err := parse.Amount(args[2])
			if err != nil {
				return fmt.Errorf("AMOUNT: %w", err)
			}
			if cmd.Flags().Changed("share") && t.Share == "" { // An unset variable gives an empty value.
				return errors.New("--share is empty; leave it out for the common budget")
			}
			t.Budget = args[1]
			t.Amount = amount
			if undo {
				t.Amount = -amount
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				result, err := sendTopUp(ctx, cmd, c, args[0], t)
				if err != nil {
					return err
				}
				warnAll(cmd, result.Warnings)
				if r.JSON {
					return cli.PrintJSON(cmd.OutOrStdout(), result)
				}
				owner := args[0]
				if t.Share != "" {
					owner = "the tenant " + t.Share
				}
				return printTopUp(cmd.OutOrStdout(), &result, parse.Printable(t.Budget+" of "+owner), undo)
			})
		},
	}
	cmd.Flags().StringVar(&t.Share, "share", "", "the tenant whose budget to top up (default: the common budget)")
	cmd.Flags().BoolVar(&undo, "undo", false, "take back that much of a quota's top-ups in this period")
	cmd.Flags().StringVar(&t.Key, "key", "",
		"idempotency key, such as an invoice's number: for seven days, the same top-up with this key adds nothing")
	cmd.Flags().StringVar(&t.Reason, "reason", "", "reason, for the audit log")
	cmd.SetFlagErrorFunc(explainNegativeAmount)
	r.AddOutputFlags(cmd)
	return cmd
}

// explainNegativeAmount rewords the error for an amount such as -500, which the parser takes for a flag.
func explainNegativeAmount(_ *cobra.Command, err error) error {
	if unknown, ok := errors.AsType[*pflag.NotExistError](err); ok {
		if _, invalid := parse.Amount(unknown.GetSpecifiedShortnames()); invalid == nil {
			return errNegativeTopUp
		}
	}
	return err
}

// sendTopUp sends a top-up without a key once, and retries one with a key until ctx ends. If any attempt may have been
// applied, the error mentions that.
func sendTopUp(
	ctx context.Context, cmd *cobra.Command, c *client.Client, name string, t client.TopUp,
) (client.ToppedUp, error) {
	if t.Key == "" {
		return c.TopUp(ctx, name, t)
	}
	stop := cli.ShowWait(cmd, "the server; retrying the top-up for up to "+parse.FormatDuration(cli.RequestTimeout))
	defer stop()
	unanswered := false
	result, err := retry(ctx, topUpMayWorkLater, func() (client.ToppedUp, error) {
		ctx, cancel := context.WithTimeout(ctx, topUpAttemptTimeout)
		defer cancel()
		result, err := c.TopUp(ctx, name, t)
		unanswered = unanswered || topUpUnanswered(err)
		return result, err
	})
	if err != nil && unanswered {
		return result, fmt.Errorf("%w\nthe top-up may have been applied, so repeat it only with the same --key", err)
	}
	return result, err
}

// topUpUnanswered reports whether err leaves it unknown if the top-up was applied, as a timeout or a 5xx status does.
func topUpUnanswered(err error) bool {
	if p, ok := errors.AsType[*client.Problem](err); ok {
		return p.Status >= http.StatusInternalServerError
	}
	return err != nil
}

// topUpMayWorkLater reports whether a top-up that failed with err is worth retrying. Unlike a release, a top-up is not
// retried after a reverse proxy's 404, which more likely means a wrong URL.
func topUpMayWorkLater(err error) bool { return releaseMayWorkLater(err) && !cli.IsNotFound(err) }

func printTopUp(out io.Writer, t *client.ToppedUp, budgetLabel string, undo bool) error {
	text := fmt.Sprintf("Added %d to %s.", t.Added, budgetLabel)
	if undo {
		text = fmt.Sprintf("Took back %d from %s.", -t.Added, budgetLabel)
	}
	// Capacity is 0 if a top-up is repeated with its key after the budget was removed.
	if t.Capacity > 0 {
		text += fmt.Sprintf(" The balance is %d of %d.", t.Remaining, t.Capacity)
	}
	if t.TopUp > 0 {
		text += fmt.Sprintf(" The quota of %d is raised by %d until its period ends.", t.Quota-t.TopUp, t.TopUp)
	}
	_, err := fmt.Fprintln(out, cli.Wrap(text, cli.TextWidth(out), "\n"))
	return err
}
