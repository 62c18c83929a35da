package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
)

// balancesShown is how many tenants a terminal gets, so that the lowest do not scroll out of sight.
const balancesShown = 20

func newBalances() *cobra.Command {
	r := &remote{}
	var all bool
	cmd := &cobra.Command{
		Use:   "balances NAME [SHARE]",
		Short: "List what tenants have left of their own budgets, the lowest first",
		Long: "Lists the tenants that have spent of their own budgets, or only the tenant SHARE. LEFT is the smallest fraction that is left of any\n" +
			"of a tenant's budgets, and the lowest comes first. BALANCE is what each budget holds now, and FULL what it can hold.",
		Example: "  permitd balances api\n  permitd balances api acme",
		Args:    cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			share := strings.Join(args[1:], "")
			if len(args) > 1 && share == "" {
				return errors.New("SHARE is empty; leave it out to list all")
			}
			return r.callServer(cmd, answerTimeMax, func(ctx context.Context, c *client.Client) error {
				list, err := collect(c.Balances(ctx, args[0], share))
				if p, ok := errors.AsType[*client.Problem](err); ok && p.Kind == "not_found" {
					p.Kind = semaphore.ErrUpgradeRequired.Kind
					p.Detail = "a release before 0.7 still runs on this server or on the leader: upgrade both" + orProxy(args[0])
				}
				if err != nil {
					return err
				}
				slices.SortStableFunc(list, func(a, b client.ShareBalance) int { return cmp.Compare(a.Left, b.Left) })
				switch {
				case r.json:
					return printJSON(cmd.OutOrStdout(), list)
				case len(list) == 0 && share != "":
					say(cmd.ErrOrStderr(), "the share %q of %s has no budget of its own", share, args[0])
					return nil
				case len(list) == 0:
					say(cmd.ErrOrStderr(), "no tenant of %s has spent of a budget of its own; permitd get shows the common budgets", args[0])
					return nil
				case len(list) > balancesShown && !all && isTerminal(cmd.OutOrStdout()):
					defer say(cmd.ErrOrStderr(), "these are the %d lowest of %d tenants; --all lists the others too", balancesShown, len(list))
					list = list[:balancesShown]
				}
				return printTable(cmd.OutOrStdout(), "SHARE LEFT BALANCE FULL", balanceRows(list))
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, fmt.Sprintf("list all tenants on a terminal, and not only the %d lowest; a pipe always gets all", balancesShown))
	r.prints(cmd)
	return cmd
}

func balanceRows(list []client.ShareBalance) (rows [][]string) {
	for _, b := range list {
		name := cmp.Or(b.Share, `""`)
		remaining := map[string]int64{}
		full := map[string]int64{}
		if b.Hashed {
			name = "sha256:" + name
		}
		for budget, balance := range b.Budgets {
			remaining[budget] = balance.Remaining
			full[budget] = balance.Capacity
		}
		percent := math.Floor(100*b.Left + 1e-9) // Only a full budget shows 100%. The small term keeps 0.29 from showing as 28%.
		rows = append(rows, []string{name, fmt.Sprintf("%.0f%%", percent), formatAmounts(remaining), formatAmounts(full)})
	}
	return rows
}
