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
	cmd := &cobra.Command{Use: "upgrade", Short: "Show the storage format"}
	cmd.AddCommand(
		newUpgradeStatus("status", "Show the cluster's storage format"),
		newUpgradeStatus("finish", "Do the same as status, because a new leader converts older data by itself"),
	)
	return cmd
}

func newUpgradeStatus(name, short string) *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use: name, Short: short, Example: "  permitd upgrade " + name, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				status, err := c.UpgradeStatus(ctx)
				switch {
				case err != nil:
					return err
				case r.JSON:
					return cli.PrintJSON(cmd.OutOrStdout(), status)
				case status.Format < status.Newest:
					fmt.Fprintf(cmd.OutOrStdout(), "storage format %d; the newest is %d\n", status.Format, status.Newest)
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
