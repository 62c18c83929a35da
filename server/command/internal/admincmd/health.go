package admincmd

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// NewHealth returns the command permitd health. It is for health checks that can only run a command, such as Docker's.
func NewHealth() *cobra.Command {
	r := &cli.Remote{}
	var live bool
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Exit with 0 if the server is ready, else with 69 and the reason",
		Long: "Exits with 0 if the server is ready, else with 69 and the reason. " +
			"Without --url it asks the server on this machine,\n" +
			"at the port of PERMITD_LISTEN, with TLS or without. " +
			"During the pause after a loss of data it prints a line and exits with 0:\n" +
			"renewals and releases work, and a restart would not help.",
		Example: "  permitd health --url http://127.0.0.1:7707",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			check := func(ctx context.Context, c *client.Client) error {
				probe := c.Health
				if live {
					probe = c.Live
				}
				health, err := probe(ctx)
				warnOfRecovery(cmd, health.RestingMS, health.LimitsOnlyMS, health.AwaitsSave)
				return err
			}
			if cmd.Flags().Changed("url") {
				return r.CallServer(cmd, healthTimeout, check)
			}
			_, port, err := net.SplitHostPort(cmp.Or(os.Getenv("PERMITD_LISTEN"), cli.ListenDefault))
			if err != nil {
				return cli.Misconfigured("PERMITD_LISTEN: %w", err)
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), healthTimeout)
			defer cancel()
			if err := checkLocalHealth(ctx, port, check); err != nil {
				return cli.ExitWith(cli.ExitUnavailable, err)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&live, "live", false, "once the server has been ready, fail only if it hangs or does not answer")
	r.AddConnectionFlags(cmd)
	return cmd
}

const healthTimeout = 5 * time.Second

// checkLocalHealth runs check against a server on this machine, over HTTP or else HTTPS. The server's certificate is
// not verified, since it is not issued for 127.0.0.1. That is safe because no secret is sent.
func checkLocalHealth(ctx context.Context, port string, check func(context.Context, *client.Client) error) error {
	var err error
	for _, scheme := range []string{"http", "https"} {
		c, configErr := client.New(client.Config{
			URL: scheme + "://127.0.0.1:" + port,
			TLS: &tls.Config{InsecureSkipVerify: true},
		})
		if configErr != nil {
			return configErr
		}
		err = check(ctx, c)
		c.Close()
		// A server with TLS gives an unexpected answer to plain HTTP.
		if cli.KindOf(err) != client.KindUnexpected {
			return err
		}
	}
	return err
}
