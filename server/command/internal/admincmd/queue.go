package admincmd

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// NewQueue returns the command permitd queue.
func NewQueue() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use:     "queue NAME",
		Aliases: []string{"line"},
		Short:   "List the requests that wait, by arrival and priority",
		Long: "Lists the queue of a semaphore. " +
			"PLACE counts by arrival, and a priority counts as an earlier arrival. Without tenants, that is the\n" +
			"order of service. Tenants take turns, so a request can be served before earlier ones of other tenants.\n" +
			"FROM is the caller's address. STATE is waits, or polls for a request with --stay,\n" +
			"or away while the caller is gone and keeps its place.\n" +
			"WAITS_FOR is the semaphore that keeps a request waiting, which differs if it needs several.\n" +
			"For a request that takes any one of several, it lists them all, as in a|b.\n" +
			"permitd why ID explains its wait, permitd promote NAME ID moves it to the front,\n" +
			"and permitd revoke NAME ID removes it. An ID works until the leader changes.",
		Example: "  permitd queue gpu",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				waiters, err := c.Waiters(ctx, args[0])
				if err != nil {
					return err
				}
				if r.JSON {
					return cli.PrintJSON(cmd.OutOrStdout(), waiters)
				}
				rows := make([][]string, len(waiters))
				for i, w := range waiters {
					state := "waits"
					if w.Away {
						state = "away"
					} else if w.StayMS > 0 {
						state = "polls"
					}
					priority := strconv.Itoa(w.Priority)
					if w.Promoted && cli.IsTerminal(cmd.OutOrStdout()) { // Scripts expect a number.
						priority = "promoted"
					}
					waitsFor := w.BlockedAt
					if w.Any {
						waitsFor = strings.Join(slices.Sorted(maps.Keys(w.Permits)), "|")
					}
					rows[i] = []string{
						strconv.Itoa(w.Ahead + 1),
						strconv.Itoa(w.Permits[args[0]]),
						w.Holder,
						w.Address,
						priority,
						parse.FormatAge(cli.Millis(w.WaitedMS)),
						state,
						w.Share,
						formatAmounts(w.Cost),
						waitsFor,
						cmp.Or(w.FirstID, w.ID),
					}
				}
				return cli.PrintTable(cmd.OutOrStdout(),
					"PLACE PERMITS HOLDER FROM PRIORITY WAITED STATE TENANT COST WAITS_FOR ID",
					rows)
			})
		},
	}
	r.AddOutputFlags(cmd)
	return cmd
}
