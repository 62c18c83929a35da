package command

import (
	"cmp"
	"context"
	"crypto/rand"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
)

func newConsume() *cobra.Command {
	r := &remote{}
	var request client.Request
	var attributes []string
	cmd := &cobra.Command{
		Use:   "consume NAME[=PERMITS]...",
		Short: "Count one call against a rate limit; there is no lease to release",
		Long:  "Charges budgets without taking a lease. It exits with 75 if one is short; --json prints what remains.",
		Example: `  permitd consume mails && send-mail
  permitd consume llm --cost tokens=12000 --wait 1m`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			semaphore, err := readWants(args, &request)
			if err == nil {
				request.Attributes, err = readAttributes(attributes)
			}
			if err != nil {
				return err
			}
			if cmd.Flags().Changed("ttl") {
				warn(cmd, "--ttl is ignored: consume leaves no lease")
			}
			// Without a key, a call whose answer was lost would be charged twice.
			request.Key = cmp.Or(request.Key, rand.Text())
			timeout := max(0, request.Wait) + requestTimeout
			return r.callServer(cmd, timeout, func(ctx context.Context, c *client.Client) error {
				stop := showWait(cmd, describeWait(semaphore, &request))
				consumed, err := c.Consume(ctx, semaphore, request)
				stop()
				if err == nil && r.json {
					return printJSON(cmd.OutOrStdout(), consumed)
				}
				return err
			})
		},
	}
	addRequestFlags(cmd.Flags(), &request, &attributes, 0)
	cmd.Flags().Lookup("ttl").Hidden = true
	r.addOutputFlags(cmd)
	return cmd
}
