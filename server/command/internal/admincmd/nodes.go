package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// nodesRetryInterval is how long permitd nodes resume waits before it asks an unavailable server again.
const nodesRetryInterval = time.Second

const (
	// serverCheckTimeout is how long each of several servers may take to name its leader.
	serverCheckTimeout = 2 * time.Second
	// serverRecheckDelay is how long permitd nodes lets a failover finish before it asks the servers again.
	serverRecheckDelay = 2 * time.Second
)

// NewNodes returns the command permitd nodes.
func NewNodes() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use:   "nodes",
		Short: "Show the storage nodes and the leader",
		Long: "Shows the storage nodes and the leader. " +
			"STATE is up, loading (catching up), out (it lost its data or cannot be used) or down.\n" +
			"FOR is the time in that state, BEHIND counts the writes that the node has not confirmed, " +
			"and REASON says what is wrong,\nor else why the node is not durable.\n" +
			"Given several URLs, it warns of a server that does not answer, is not ready or has another leader.",
		Example: "  permitd nodes",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				nodes, err := c.Nodes(ctx)
				if err != nil {
					return err
				}
				err = printNodes(r, cmd, nodes)
				if strings.Contains(r.URL, ",") {
					warnOfServers(ctx, cmd, c)
				}
				return err
			})
		},
	}
	r.AddOutputFlags(cmd)
	cmd.AddCommand(newRecover(), newResumeGrants())
	return cmd
}

// warnOfServers warns of the servers that are down, are not ready or disagree on the leader, if that is still so when
// they are asked again.
func warnOfServers(ctx context.Context, cmd *cobra.Command, c *client.Client) {
	if len(checkServers(ctx, c)) == 0 {
		return
	}
	select {
	case <-time.After(serverRecheckDelay):
		warnAll(cmd, checkServers(ctx, c))
	case <-ctx.Done():
	}
}

// checkServers asks each server for its leader, and returns the warnings.
func checkServers(ctx context.Context, c *client.Client) (warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, serverCheckTimeout)
	defer cancel()
	var first client.ServerNodes // This is the first server that has a leader.
	for server, err := range c.NodesOfEach(ctx) {
		if server.NotReady != "" && server.Nodes.Leader != "" {
			warnings = append(warnings, server.URL+" is not ready: "+server.NotReady+
				". If it cannot reach the leader, check --advertise and the firewall")
		}
		switch {
		case errors.Is(err, context.DeadlineExceeded):
			warnings = append(warnings, fmt.Sprintf("%s does not answer within %s", server.URL, serverCheckTimeout))
		case err != nil:
			warnings = append(warnings, fmt.Sprintf("%s could not be checked: %v", server.URL, err))
		case server.Nodes.Leader == "":
			why := cmp.Or(server.NotReady, "`permitd health` with only that URL says why")
			warnings = append(warnings, server.URL+" has no leader; "+why)
		case first.URL == "":
			first = server
		case !sameLeader(first.Nodes, server.Nodes):
			const text = "%s and %s have different leaders, so both may grant the same permit; " +
				"start all servers with the same --redis and --redis-prefix"
			warnings = append(warnings, fmt.Sprintf(text, first.URL, server.URL))
		}
	}
	return warnings
}

// sameLeader reports whether two servers have the same leader. Every server with the embedded store names its leader
// "this server". Two such servers are told apart by the time at which their only node came up.
func sameLeader(a, b client.Nodes) bool {
	sameNode := func(x, y client.Node) bool { return x.Since.Equal(y.Since) }
	return a.Leader == b.Leader && (a.Leader != "this server" || slices.EqualFunc(a.Items, b.Items, sameNode))
}

func printNodes(r *cli.Remote, cmd *cobra.Command, n client.Nodes) error {
	out := cmd.OutOrStdout()
	if r.JSON {
		return cli.PrintJSON(out, n)
	}
	up := 0
	rows := [][]string{}
	for _, node := range n.Items {
		if node.State == client.NodeUp {
			up++
		}
		rows = append(rows, []string{
			node.Name,
			node.State,
			parse.FormatAge(time.Since(node.Since)),
			strconv.Itoa(node.Behind),
			fmt.Sprintf("%.2fms", node.LatencyMS),
			strings.Join(strings.Fields(cmp.Or(node.Reason, node.NotDurable)), " "),
		})
	}
	if err := cli.PrintTable(out, "NODE STATE FOR BEHIND LATENCY REASON", rows); err != nil {
		return err
	}
	if n.Warning != "" {
		fmt.Fprintln(cmd.ErrOrStderr(), "permitd:", n.Warning)
	}
	for _, file := range n.UnusableFiles {
		fmt.Fprintf(cmd.ErrOrStderr(),
			"permitd: %s cannot use the file of %s, and may not restart with it. Its log says why\n",
			cmp.Or(file.Server, "the server"), file.Flag)
	}
	warnOfRecovery(cmd, n.RestingMS, n.LimitsOnlyMS, n.AwaitsSave)
	if !cli.IsTerminal(out) {
		return nil
	}
	fmt.Fprintf(out, "%d of %d %s up, %d %s needed; leader: %s\n",
		up, len(n.Items), isOrAre(up), n.Quorum, isOrAre(n.Quorum),
		cmp.Or(n.Leader, "none (`permitd health` says why)"))
	if n.Servers > 0 {
		fmt.Fprintf(out, "servers connected: %d\n", n.Servers)
	}
	return nil
}

func isOrAre(count int) string {
	if count == 1 {
		return "is"
	}
	return "are"
}

func newRecover() *cobra.Command {
	r := &cli.Remote{}
	var without []string
	var reason string
	var yes bool
	cmd := &cobra.Command{
		Use:   "recover --without NODE",
		Short: "Continue without permanently lost Redis nodes",
		Long: "Recovers from the permanent loss of nodes, when too few others have the state. " +
			"Data that only the lost nodes had is\n" +
			"gone: nothing is granted until the longest TTL has passed. " +
			"Nodes that can be started again need no recovery: start them.\n" +
			"More than half of all nodes must answer: " +
			"if too few are left, start empty ones at the old addresses first.",
		Example: "  permitd nodes recover --without r2:6379,r3:6379",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(without) == 0 {
				return errors.New("--without NODE is required: list the lost nodes, as permitd nodes names them")
			}
			question := "Continue without " + strings.Join(without, " and ") + "?"
			const risk = "Data that only the lost nodes had will be lost permanently, which may be all data."
			if err := cli.Confirm(cmd, yes, risk, question); err != nil {
				return err
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				nodes, err := c.Recover(ctx, without, reason)
				if err != nil {
					return err
				}
				return printNodes(r, cmd, nodes)
			})
		},
	}
	cmd.Flags().StringSliceVar(&without, "without", nil, "nodes that are lost, as permitd nodes names them")
	cmd.Flags().StringVar(&reason, "reason", "", "reason to log")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	r.AddOutputFlags(cmd)
	return cmd
}

// warnOfRecovery prints a line if grants are paused after a loss of data, and another if quotas wait for a save.
func warnOfRecovery(cmd *cobra.Command, restingMS, limitsOnlyMS int64, awaitsSave bool) {
	if restingMS > 0 {
		fmt.Fprintf(cmd.ErrOrStderr(), "permitd: %s. If their holders have stopped, run: permitd nodes resume\n",
			cli.DescribeRecoveryPause(restingMS, limitsOnlyMS))
	}
	if awaitsSave {
		fmt.Fprintln(cmd.ErrOrStderr(), "permitd: semaphores with a quota grant nothing until Redis has saved a snapshot. "+
			"If it cannot save, see its log, or run: permitd nodes resume")
	}
	if restingMS > 0 || awaitsSave {
		cli.RemindOfURL(cmd, "permitd nodes resume")
	}
}

func newResumeGrants() *cobra.Command {
	r := &cli.Remote{}
	var reason string
	var yes bool
	cmd := &cobra.Command{
		Use:   "resume",
		Short: "End the recovery pause",
		Long: "After the nodes lost data, nothing is granted until all leases that may be missing have expired. " +
			"This ends the pause now.\n" +
			"Make sure first that everyone who still works under a permit is listed by permitd ps, " +
			"or limits will be exceeded.\n" +
			"It also ends the wait of quotas for a snapshot of Redis, so a power cut could undo what they spend.",
		Example: "  permitd nodes resume --reason 'all workers were restarted'",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			const question = "End the recovery pause?"
			const risk = "If holders of lost leases are still working, limits can be exceeded."
			if err := cli.Confirm(cmd, yes, risk, question); err != nil {
				return err
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				// The retries outlast a change of leader or a restart of Redis, which scripts rely on. They go on even
				// if an attempt may have been applied, because ending the same pause twice changes nothing.
				for {
					nodes, err := c.ResumeGrants(ctx, reason)
					if err == nil {
						return printNodes(r, cmd, nodes)
					}
					if p, ok := errors.AsType[*client.Problem](err); !ok || p.Status != http.StatusServiceUnavailable {
						return err
					}
					select {
					case <-time.After(nodesRetryInterval):
					case <-ctx.Done():
						return err
					}
				}
			})
		},
	}
	cmd.Flags().StringVar(&reason, "reason", "", "reason to log")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask")
	r.AddOutputFlags(cmd)
	return cmd
}
