package admincmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// NewConsume returns the command permitd consume.
func NewConsume() *cobra.Command {
	r := &cli.Remote{}
	var request client.Request
	var attributes []string
	cmd := &cobra.Command{
		Use:   "consume NAME...",
		Short: "Count one call against a rate limit; there is no lease to release",
		Long: "Charges budgets without taking a lease. A call costs 1 of each budget, unless you pass --cost. " +
			"It exits with 75 if a budget has too little left; --json prints what remains.\n" +
			"--peek and --refill charge nothing. They print what is left of each budget, and exit with 0 even if that is 0. " +
			"With --cost, --peek exits with 75 if that cost cannot be paid now.",
		Example: `  permitd consume mails --rate 10/h && send-mail
  permitd consume llm --cost tokens=12000 --wait 1m
  permitd consume sms --rate '1/s;100/day'
  permitd consume login/anna --rate 5/h --peek`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.CheckWants(cmd, args); err != nil {
				return err
			}
			semaphore, err := cli.ReadWants(args, &request)
			if err != nil { // The error advises a number of permits, which no budget is charged.
				return errors.New("expected only names; to pay an amount, write --cost BUDGET=AMOUNT")
			}
			request.Attributes, err = cli.ReadAttributes(attributes)
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("ttl") {
				cli.Warn(cmd, "--ttl is ignored: consume leaves no lease")
			}
			// Without a key, a call whose answer was lost would be charged twice.
			request.Key = cmp.Or(request.Key, rand.Text())
			timeout := max(0, request.Wait) + cli.RequestTimeout
			return r.CallServer(cmd, timeout, func(ctx context.Context, c *client.Client) error {
				stop := cli.ShowWait(cmd, describeWait(semaphore, &request))
				consumed, err := c.Consume(ctx, semaphore, request)
				stop()
				cli.ExplainUnknownName(ctx, cmd, c, &request, err)
				switch {
				case err != nil:
					return err
				case r.JSON:
					return cli.PrintJSON(cmd.OutOrStdout(), consumed)
				case request.Peek || request.Refill:
					return printBudgets(cmd, consumed.Budgets)
				}
				return nil
			})
		},
	}
	cli.AddRequestFlags(cmd.Flags(), &request, &attributes, 0)
	cmd.Flags().BoolVar(&request.Peek, "peek", false, "only print the balances, and charge nothing")
	cmd.Flags().BoolVar(&request.Refill, "refill", false,
		"fill the rates that --rate names, or with the scope operate an operator's rates, and print the balances")
	cmd.Flags().Lookup("ttl").Hidden = true
	cmd.Flags().Lookup("limit").Hidden = true // The semaphore that it creates would limit no rate.
	cmd.Flags().Lookup("key").Usage = "idempotency key: a retry with it within a minute is not charged again"
	cmd.Flags().Lookup("wait").Usage = "how long to wait in the queue; 0 gives up immediately if a budget is short"
	r.AddOutputFlags(cmd)
	return cmd
}

// printBudgets prints a row for each budget of a peek or a refill.
func printBudgets(cmd *cobra.Command, budgets map[string]client.Balance) error {
	if len(budgets) == 0 {
		cli.PrintNotice(cmd.ErrOrStderr(), "no budget applies to this request, so there is no balance")
		return nil
	}
	var rows [][]string
	for _, name := range slices.Sorted(maps.Keys(budgets)) {
		b := budgets[name]
		rate := parse.FormatRate(b.Quota, cli.Millis(b.WindowMS))
		rows = append(rows, []string{name, strconv.FormatInt(b.Remaining, 10), rate})
	}
	return cli.PrintTable(cmd.OutOrStdout(), "BUDGET LEFT RATE", rows)
}
