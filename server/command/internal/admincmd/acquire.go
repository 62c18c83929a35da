package admincmd

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// NewAcquire returns the command permitd acquire.
func NewAcquire() *cobra.Command {
	r := &cli.Remote{}
	var request client.Request
	var attributes []string
	cmd := &cobra.Command{
		Use:   "acquire NAME[=PERMITS]...",
		Short: "Take permits and print the lease, for scripts that renew and release it",
		Example: `  lease=$(permitd acquire backup --limit 1 --ttl 1h) || exit
  permitd release "$lease"`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			semaphore, err := cli.ReadWants(args, &request)
			if err == nil {
				request.Attributes, err = cli.ReadAttributes(attributes)
			}
			if err != nil {
				return err
			}
			timeout := request.Wait + cli.RequestTimeout
			if request.SupersedeHolders {
				// Revoked holders may take their TTL, and an hour is the default of ttl_max.
				timeout += time.Hour
			}
			request.Wait = cmp.Or(request.Wait, client.NoWait)
			if cmd.Flags().Changed("ttl") && request.TTL == 0 {
				request.TTL = client.Forever
			}
			return r.CallServer(cmd, timeout, func(ctx context.Context, c *client.Client) error {
				stop := cli.ShowWait(cmd, describeWait(semaphore, &request))
				g, err := grantWithRetries(ctx, c, semaphore, request)
				stop()
				if err != nil {
					return err
				}
				return printGrant(r, cmd, g)
			})
		},
	}
	cli.AddRequestFlags(cmd.Flags(), &request, &attributes, 10*time.Second)
	r.AddOutputFlags(cmd)
	return cmd
}

// grantWithRetries asks for a lease, and goes on asking until the wait is over if the server cannot be reached or has
// no quorum.
func grantWithRetries(ctx context.Context, c *client.Client, semaphore string, r client.Request) (client.Grant, error) {
	end := time.Now().Add(r.Wait)
	privateKey := r.Key == ""
	// Without a key, a lease whose answer was lost would be granted again.
	r.Key = cmp.Or(r.Key, rand.Text())
	for {
		r.Wait = min(r.Wait, longPollMax)
		g, err := c.Grant(ctx, semaphore, r)
		p, _ := errors.AsType[*client.Problem](err)
		switch {
		case err == nil, time.Until(end) <= 0:
			return g, err
		case errors.Is(err, client.ErrNoPermit) && r.Wait == longPollMax && r.Permits != client.AllFree:
			// Only this poll is over. The key keeps the place in the queue.
			r.Wait = max(time.Until(end), time.Millisecond)
			continue
		case p != nil && p.Field == "place" && r.Place != "":
			// The server no longer knows the place, so the request queues anew.
			r.Place = ""
		case privateKey && errors.Is(err, client.ErrSuperseded) && p.Field == "key":
			// An earlier call of this loop arrived late, and replaced this one.
		case !errors.Is(err, client.ErrUnavailable):
			return g, err
		case p != nil:
			r.Place = cmp.Or(p.Place, r.Place)
		}
		select {
		case <-ctx.Done():
			return g, err
		case <-time.After(min(retryInterval, time.Until(end))):
		}
		r.Wait = max(time.Until(end), time.Millisecond)
	}
}

const (
	// retryInterval is the time between two attempts to reach a server.
	retryInterval = 500 * time.Millisecond
	// longPollMax is the longest wait of one request.
	longPollMax = 10 * time.Minute
)

// printGrant prints a lease: its secret alone, for scripts.
func printGrant(r *cli.Remote, cmd *cobra.Command, g client.Grant) error {
	if r.JSON {
		return cli.PrintJSON(cmd.OutOrStdout(), g)
	}
	fmt.Fprintln(cmd.OutOrStdout(), g.Secret)
	return nil
}

// describeWait writes "2 of gpu, up to 5m". A request that supersedes holders may outlast its wait.
func describeWait(semaphore string, r *client.Request) string {
	if r.Wait <= 0 || r.SupersedeHolders {
		return cli.DescribeWants(semaphore, r)
	}
	return cli.DescribeWants(semaphore, r) + ", up to " + parse.FormatDuration(r.Wait)
}
