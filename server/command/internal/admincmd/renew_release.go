package admincmd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// checkLeaseArg refuses what cannot be a lease string: an id, or an unset variable.
func checkLeaseArg(_ *cobra.Command, args []string) error {
	if len(args) == 1 && !strings.Contains(args[0], ".") {
		return fmt.Errorf(
			"%q is not a lease string, which permitd acquire prints; permitd break ends a lease by its id",
			args[0])
	}
	return nil
}

// leaseIn returns the lease string in the output of permitd acquire, which with --any also has a name.
func leaseIn(arg string) string {
	lease, _, _ := strings.Cut(arg, " ")
	return lease
}

// NewRenew returns the command permitd renew.
func NewRenew() *cobra.Command {
	r := &cli.Remote{}
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:     "renew LEASE",
		Short:   "Extend a lease",
		Example: "  permitd renew \"$lease\" --ttl 1h",
		Args:    cobra.MatchAll(cobra.ExactArgs(1), checkLeaseArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				g, err := c.Renew(ctx, leaseIn(args[0]), ttl)
				if err != nil {
					return err
				}
				warnAll(cmd, g.Warnings)
				if r.JSON {
					return cli.PrintJSON(cmd.OutOrStdout(), g)
				}
				// A failed write is ignored, since the caller has the lease string already.
				fmt.Fprintln(cmd.OutOrStdout(), g.Secret)
				return nil
			})
		},
	}
	cmd.Flags().DurationVar(&ttl, "ttl", 0, "new TTL, counted from now (default: unchanged)")
	r.AddOutputFlags(cmd)
	return cmd
}

// NewRelease returns the command permitd release.
func NewRelease() *cobra.Command {
	r := &cli.Remote{}
	var options client.ReleaseOptions
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "release LEASE",
		Short: "Release a lease; safe to retry",
		Long: "Releases a lease. While no server is available, it retries until --timeout.\n" +
			"Running it again frees nothing more. After a minute the lease is forgotten, and it exits with 64.",
		Example: "  permitd release \"$lease\"\n  permitd release \"$lease\" --used tokens=9000",
		Args:    cobra.MatchAll(cobra.ExactArgs(1), checkLeaseArg),
		RunE: func(cmd *cobra.Command, args []string) error {
			if timeout <= 0 {
				return errors.New("--timeout must be more than 0")
			}
			return r.CallServer(cmd, timeout, func(ctx context.Context, c *client.Client) error {
				stop := cli.ShowWait(cmd, "the server; retrying the release for up to "+parse.FormatDuration(timeout))
				released, err := releaseWithRetries(ctx, c, leaseIn(args[0]), options)
				stop()
				if releaseMayWorkLater(err) {
					return fmt.Errorf("%w\nthe permits may still be taken; it is safe to repeat the release", err)
				}
				if 0 < released.Weight && released.Weight < options.Keep {
					cli.Warn(cmd, "nothing was released: --keep %d is more than the %d permits of the lease",
						options.Keep, released.Weight)
				}
				if err == nil && r.JSON {
					return cli.PrintJSON(cmd.OutOrStdout(), released)
				}
				return err
			})
		},
	}
	cmd.Flags().IntVar(&options.Keep, "keep", 0, "permits to keep")
	cli.RepeatableFlag(cmd.Flags(), "used",
		"`BUDGET=AMOUNT` that the work really cost; may be repeated",
		cli.AmountsFlag(&options.Used))
	cmd.Flags().DurationVar(&options.Backoff, "backoff", 0,
		"pause grants for this duration, up to the semaphore's backoff_max")
	cmd.Flags().DurationVar(&timeout, "timeout", cli.ReleaseTimeout, "total time to keep retrying")
	r.AddOutputFlags(cmd)
	return cmd
}

// releaseWithRetries tries until ctx ends, in order to outlast a restart of the server. Otherwise the permits would
// stay taken for the rest of the TTL.
func releaseWithRetries(
	ctx context.Context, c *client.Client, lease string, options client.ReleaseOptions,
) (client.Released, error) {
	release := func() (client.Released, error) { return c.ReleaseWith(ctx, lease, options) }
	return retry(ctx, releaseMayWorkLater, release)
}

// retry repeats a call while mayWorkLater is true of its error, until ctx ends.
func retry[T any](ctx context.Context, mayWorkLater func(error) bool, call func() (T, error)) (T, error) {
	var previous error
	for {
		result, err := call()
		if !mayWorkLater(err) {
			return result, err
		}
		if ctx.Err() != nil {
			// This attempt was cut off by ctx, so the previous error says more about the cause.
			return result, cmp.Or(previous, err)
		}
		previous = err
		select {
		case <-ctx.Done():
			return result, err
		case <-time.After(retryInterval):
		}
	}
}

// releaseMayWorkLater reports whether a release that failed with err is worth retrying. A 404 from a reverse proxy
// counts as temporary, because whoever has a lease has reached permitd before. A wrong URL then costs 20 s, whereas a
// lost release would block the permits for their whole TTL.
func releaseMayWorkLater(err error) bool {
	if p, ok := errors.AsType[*client.Problem](err); ok {
		notFoundByProxy := p.Status == http.StatusNotFound && p.Kind == client.KindUnexpected
		return notFoundByProxy || p.Status == http.StatusTooManyRequests || p.Status >= http.StatusInternalServerError
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return client.IsUnavailable(err) && !untrusted && !errors.Is(err, http.ErrSchemeMismatch)
}
