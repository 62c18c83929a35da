package proxycmd

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// With --forward-auth, the proxy passes no requests on. A gateway such as nginx asks it whether to admit each request.
// The proxy then charges the budgets but holds no permit, so it can enforce rates and not concurrency.

// notForForwardAuth has the flags of proxy that --forward-auth refuses. Values of other flags that need a request's
// body, such as --cost tokens=llm, are refused later, by package middleware.
var notForForwardAuth = []struct {
	flags  []string
	reason string
}{
	{
		[]string{"upstream", "preserve-host", "upstream-timeout", "upstream-idle-timeout", "refuse-websockets"},
		"the gateway passes requests on, so there is no upstream",
	},
	{[]string{"used", "no-stream-usage"}, "the proxy sees neither the body nor the response"},
	{
		[]string{"ttl", "release-on-disconnect", "abort-grace", "finish-timeout", "overload-hold", "overload-floor"},
		"the proxy cannot see a request end, so it holds no permit",
	},
}

// parseForwardAuth refuses the flags that cannot work with --forward-auth, and sets its defaults.
func (o *proxyOptions) parseForwardAuth(cmd *cobra.Command) error {
	for _, group := range notForForwardAuth {
		if i := slices.IndexFunc(group.flags, cmd.Flags().Changed); i >= 0 {
			return fmt.Errorf("--forward-auth excludes --%s: %s", group.flags[i], group.reason)
		}
	}
	if !cmd.Flags().Changed("wait") {
		o.cfg.Request.Wait = 0
	}
	return nil
}

// warnOfNoLimit warns if --forward-auth lets all requests pass. It is silent about a semaphore that it cannot read, as
// with a token that has only the scope lease. The server then warns at the first request.
func (o *proxyOptions) warnOfNoLimit(cmd *cobra.Command) {
	cfg := &o.cfg
	if cfg.LocalLimit > 0 {
		cli.Warn(cmd, "with --forward-auth, any --local-limit lets all requests pass while permitd is unavailable")
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), cfg.UnavailableAfter)
	defer cancel()
	for _, name := range o.semaphores() {
		s, err := cfg.Client.Semaphore(ctx, name)
		switch {
		case cfg.Request.Rate != "": // The first request adds the rate, unless an operator has set one.
		case errors.Is(err, client.ErrUnknownSemaphore):
			cli.Warn(cmd, "%s is not defined, so it has no budget: create it or a template with --rate", name)
		case err == nil && !cli.HasBudgets(s.Definition):
			cli.Warn(cmd, "%s has no budget, and --forward-auth holds no permit, "+
				"so it cannot limit the requests in progress: set a --rate",
				name)
		}
	}
}
