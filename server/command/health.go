package command

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
)

// newHealth is for supervisors that can only run a command, such as that of containers.
func newHealth() *cobra.Command {
	r := &remote{}
	cmd := &cobra.Command{
		Use:        "health",
		SuggestFor: []string{"status"},
		Short:      "Exit with 0 if the server is ready, else with 69 and the reason",
		Long: "Exits with 0 if the server is ready, else with 69 and the reason. Without --url it asks the server on this machine,\n" +
			"at the port of PERMITD_LISTEN, with TLS or without. During the pause after a loss of data it prints a line and exits with 0:\n" +
			"renewals and releases work, and a restart would not help.",
		Example: "  permitd health --url http://127.0.0.1:7707",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			check := func(ctx context.Context, c *client.Client) error {
				health, err := c.Health(ctx)
				warnOfPause(cmd, health.RestingMS)
				return err
			}
			if cmd.Flags().Changed("url") {
				return r.callServer(cmd, healthTimeMax, check)
			}
			_, port, err := net.SplitHostPort(cmp.Or(os.Getenv("PERMITD_LISTEN"), listenDefault))
			if err != nil {
				return misconfigured("PERMITD_LISTEN: %w", err)
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), healthTimeMax)
			defer cancel()
			if err := healthHere(ctx, port, check); err != nil {
				return &exitError{exitUnavailable, err}
			}
			return nil
		},
	}
	r.connects(cmd)
	return cmd
}

const healthTimeMax = 5 * time.Second

// healthHere asks a server of this machine. Its certificate is for another name than 127.0.0.1, so it is not checked;
// no secret is sent.
func healthHere(ctx context.Context, port string, check func(context.Context, *client.Client) error) error {
	var err error
	for _, scheme := range []string{"http", "https"} {
		c, wrong := client.New(client.Config{URL: scheme + "://127.0.0.1:" + port, TLS: &tls.Config{InsecureSkipVerify: true}})
		if wrong != nil {
			return wrong
		}
		err = check(ctx, c)
		c.Close()
		if p, answered := errors.AsType[*client.Problem](err); !answered || p.Kind != "unexpected" { // as a server with TLS answers without
			return err
		}
	}
	return err
}
