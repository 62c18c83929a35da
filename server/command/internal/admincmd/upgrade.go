package admincmd

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// NewUpgrade returns the command permitd upgrade, with its subcommand.
func NewUpgrade() *cobra.Command {
	cmd := &cobra.Command{Use: "upgrade", Short: "Show the storage format"}
	cmd.AddCommand(newUpgradeStatus())
	return cmd
}

func newUpgradeStatus() *cobra.Command {
	r := &cli.Remote{}
	cmd := &cobra.Command{
		Use: "status", Short: "Show the cluster's storage format", Args: cobra.NoArgs,
		Example: "  permitd upgrade status",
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
