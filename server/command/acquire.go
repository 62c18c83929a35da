package command

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
)

func newAcquire() *cobra.Command {
	r := &remote{}
	var request client.Request
	var attributes []string
	cmd := &cobra.Command{
		Use:   "acquire NAME[=PERMITS]...",
		Short: "Take permits and print the lease, for scripts that renew and release it",
		Example: `  lease=$(permitd acquire backup --limit 1 --ttl 1h) || exit
  permitd release "$lease"`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			semaphore, err := readWants(args, &request)
			if err == nil {
				request.Attributes, err = readAttributes(attributes)
			}
			if err != nil {
				return err
			}
			limit := request.Wait + answerTimeMax
			if request.SupersedeHolders {
				limit += time.Hour // revoked holders may take their TTL, and this is the default of ttl_max
			}
			request.Wait = cmp.Or(request.Wait, client.NoWait)
			if cmd.Flags().Changed("ttl") && request.TTL == 0 {
				request.TTL = client.Forever
			}
			return r.callServer(cmd, limit, func(ctx context.Context, c *client.Client) error {
				stop := showWait(cmd, wantedWithin(semaphore, &request))
				g, err := grant(ctx, c, semaphore, request)
				stop()
				return r.printGrant(cmd)(g, err)
			})
		},
	}
	requests(cmd.Flags(), &request, &attributes, 10*time.Second)
	r.prints(cmd)
	return cmd
}

// grant asks for a lease, and goes on asking until the wait is over if the server cannot be reached or has no quorum.
func grant(ctx context.Context, c *client.Client, semaphore string, r client.Request) (client.Grant, error) {
	end := time.Now().Add(r.Wait)
	privateKey := r.Key == ""
	r.Key = cmp.Or(r.Key, rand.Text()) // or a lease whose answer was lost would be granted again
	for {
		r.Wait = min(r.Wait, longPollMax)
		g, err := c.Grant(ctx, semaphore, r)
		p, _ := errors.AsType[*client.Problem](err)
		switch {
		case err == nil, time.Until(end) <= 0:
			return g, err
		case errors.Is(err, client.ErrNoPermit) && r.Wait == longPollMax && r.Permits != client.AllFree: // the key keeps its place
			r.Wait = max(time.Until(end), time.Millisecond)
			continue
		case p != nil && p.Field == "place" && r.Place != "": // the server has forgotten everything
			r.Place = ""
		case privateKey && errors.Is(err, client.ErrSuperseded) && p.Field == "key": // by an earlier call of this loop, which came late
		case !errors.Is(err, client.ErrUnavailable):
			return g, err
		case p != nil:
			r.Place = cmp.Or(p.Place, r.Place)
		}
		select {
		case <-ctx.Done():
			return g, err
		case <-time.After(min(askAgain, time.Until(end))):
		}
		r.Wait = max(time.Until(end), time.Millisecond)
	}
}

const (
	askAgain    = 500 * time.Millisecond
	longPollMax = 10 * time.Minute // the longest wait of one request
)

// printGrant prints a lease: its secret alone, for scripts.
func (r *remote) printGrant(cmd *cobra.Command) func(client.Grant, error) error {
	return func(g client.Grant, err error) error {
		switch {
		case err != nil:
			return err
		case r.json:
			return printJSON(cmd.OutOrStdout(), g)
		}
		fmt.Fprintln(cmd.OutOrStdout(), g.Secret)
		return nil
	}
}
