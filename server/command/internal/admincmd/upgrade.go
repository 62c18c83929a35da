package admincmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// NewUpgrade returns the command permitd upgrade, with its subcommands.
func NewUpgrade() *cobra.Command {
	cmd := &cobra.Command{Use: "upgrade", Short: "Show the storage format, or finish an upgrade"}
	cmd.AddCommand(
		newUpgradeStep("status", "Show the cluster's storage format", (*client.Client).UpgradeStatus),
		newUpgradeStep("finish",
			"Switch to the newest storage format; older releases cannot use the cluster afterwards",
			(*client.Client).FinishUpgrade),
	)
	return cmd
}

func newUpgradeStep(
	name, short string, request func(*client.Client, context.Context) (client.UpgradeStatus, error),
) *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use: name, Short: short, Example: "  permitd upgrade " + name, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				status, err := request(c, ctx)
				switch {
				case err != nil:
					return err
				case r.JSON:
					return cli.PrintJSON(cmd.OutOrStdout(), status)
				case status.Format < status.Newest:
					fmt.Fprintf(cmd.OutOrStdout(),
						"storage format %d; once all servers are upgraded, `permitd upgrade finish` switches to %d\n",
						status.Format, status.Newest)
					cli.RemindOfURL(cmd, "permitd upgrade finish")
				default:
					fmt.Fprintf(cmd.OutOrStdout(), "storage format %d, up to date\n", status.Format)
				}
				return nil
			})
		},
	}
	r.AddOutputFlags(cmd)
	return cmd
}
