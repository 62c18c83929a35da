package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// balancesShown is how many rows are printed on a terminal, so that the lowest balances do not scroll out of sight.
const balancesShown = 20

// NewBalances returns the command permitd balances.
func NewBalances() *cobra.Command {
	r := &cli.Remote{}
	var all bool
	cmd := &cobra.Command{
		Use:   "balances NAME [TENANT]",
		Short: "List the remaining budgets of tenants, lowest first",
		Long: "Lists the tenants that have used their own budgets, or only TENANT. " +
			"LEFT is the smallest fraction that is left of any\n" +
			"of a tenant's budgets, and the lowest comes first. " +
			"BALANCE is what each budget holds now, and FULL what it can hold.\n" +
			"On a terminal, TOP_UP is the part of FULL that permitd topup has added for this period.\n\n" +
			"If NAME is the pattern of a template, and no semaphore has that exact name, " +
			"it lists the template's semaphores instead.",
		Example: "  permitd balances api\n  permitd balances api acme\n  permitd balances 'api/*'",
		Args:    cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			tenant := strings.Join(args[1:], "")
			if len(args) > 1 && tenant == "" {
				return errors.New("TENANT is empty; leave it out to list all")
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				list, ofTemplate, err := readBalances(ctx, c, args[0], tenant)
				if err != nil {
					return err
				}
				slices.SortStableFunc(list, func(a, b client.ShareBalance) int { return cmp.Compare(a.Left, b.Left) })
				column, items := "TENANT", "tenants"
				if ofTemplate {
					column, items = "NAME", "semaphores"
				}
				switch {
				case r.JSON:
					return cli.PrintJSON(cmd.OutOrStdout(), list)
				case len(list) == 0 && ofTemplate:
					cli.PrintNotice(cmd.ErrOrStderr(),
						"no semaphore of the template %s that you may read has used its common budgets yet",
						args[0])
					return nil
				case len(list) == 0 && tenant != "":
					cli.PrintNotice(cmd.ErrOrStderr(), "the tenant %q of %s has no budget of its own", tenant, args[0])
					return nil
				case len(list) == 0:
					cli.PrintNotice(cmd.ErrOrStderr(),
						"no tenant of %s has used its own budget yet; permitd get NAME shows the common budgets",
						args[0])
					return nil
				case len(list) > balancesShown && !all && cli.IsTerminal(cmd.OutOrStdout()):
					defer cli.PrintNotice(cmd.ErrOrStderr(),
						"these are the %d lowest of %d %s; --all lists the others too",
						balancesShown, len(list), items)
					list = list[:balancesShown]
				}
				rows := balanceRows(list, cli.IsTerminal(cmd.OutOrStdout()))
				return cli.PrintTable(cmd.OutOrStdout(), column+" LEFT BALANCE FULL", rows, "TOP_UP")
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false,
		fmt.Sprintf("list all tenants on a terminal, and not only the %d lowest; a pipe always gets all",
			balancesShown))
	r.AddOutputFlags(cmd)
	return cmd
}

// readBalances returns the balances of the tenants of the semaphore name, or only those of tenant if that is set.
// If name is not a semaphore but a template's pattern, it returns the balances of that template's semaphores.
func readBalances(
	ctx context.Context, c *client.Client, name, tenant string,
) (list []client.ShareBalance, ofTemplate bool, err error) {
	list, err = cli.Collect(c.Balances(ctx, name, tenant))
	mayBeTemplate := tenant == "" && strings.Contains(name, "*")
	// A token that is for only some of a template's names is forbidden to read the pattern as a semaphore.
	noSuchSemaphore := cli.KindOf(err) == client.KindUnknownSemaphore || cli.KindOf(err) == client.KindForbidden
	if !mayBeTemplate || !noSuchSemaphore {
		return list, false, err
	}
	templateList, templateErr := cli.Collect(c.TemplateBalances(ctx, name))
	if cli.KindOf(templateErr) == client.KindUnknownTemplate { // The first error stands.
		return list, false, err
	}
	return templateList, true, templateErr
}

// balanceRows returns the rows of the table. Only a terminal gets the column TOP_UP: a shell script that reads four
// columns would take a fifth for a part of the fourth.
func balanceRows(list []client.ShareBalance, terminal bool) (rows [][]string) {
	for _, b := range list {
		name := cmp.Or(b.Semaphore, b.Share, `""`)
		remaining := map[string]int64{}
		full := map[string]int64{}
		topUps := map[string]int64{}
		if b.Hashed {
			name = "sha256:" + name
		}
		for budget, balance := range b.Budgets {
			remaining[budget] = balance.Remaining
			full[budget] = balance.Capacity
			if terminal && balance.TopUp > 0 {
				topUps[budget] = balance.TopUp
			}
		}
		// Rounding down shows 100% only for a full budget. 1e-9 is added because 100*0.29 is 28.999… in floating point.
		percent := math.Floor(100*b.Left + 1e-9)
		rows = append(rows, []string{
			name,
			fmt.Sprintf("%.0f%%", percent),
			formatAmounts(remaining),
			formatAmounts(full),
			formatAmounts(topUps),
		})
	}
	return rows
}
