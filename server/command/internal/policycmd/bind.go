package policycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/admincmd"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/parse"
)

// newPolicyBind makes "policy bind" or "policy shadow". field is the JSON field of the definition that it sets.
func newPolicyBind(use, field, short string) *cobra.Command {
	r := &cli.Remote{}
	var b client.Binding
	var none bool
	var file string
	cmd := &cobra.Command{
		Use:     use + " NAME|PATTERN POLICY",
		Short:   short,
		Example: fmt.Sprintf("  permitd policy %s exports gold\n  permitd policy %[1]s exports --none", use),
		Args:    cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if (len(args) == 2) == none || (!none && args[1] == "") { // An unset variable gives an empty POLICY.
				return errors.New("give a POLICY, or --none to unbind")
			}
			config, err := readConfig(b.Config, file)
			if err != nil {
				return err
			}
			if d, err := parse.Duration(b.Timeout); err == nil && d == 0 {
				cli.Warn(cmd, "--timeout 0 does not mean none; leave it out for the default")
			}
			patch := map[string]any{field: nil}
			if !none {
				// The patch names all fields, or those of the previous binding would stay.
				patch[field] = map[string]string{
					"name":      args[1],
					"version":   b.Version,
					"config":    config,
					"on_fault":  b.OnFault,
					"timeout":   cmp.Or(b.Timeout, "0s"),
					"isolation": b.Isolation,
				}
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				before := currentDefinition(ctx, c, args[0])
				var err error
				if r.JSON || !cli.IsTerminal(cmd.OutOrStdout()) {
					err = admincmd.PatchAndPrint(ctx, r, cmd, c, args[0], patch)
				} else {
					err = admincmd.BindAndExplain(ctx, cmd, c, args[0], field, patch, before)
				}
				if err != nil || none || before == nil {
					return err
				}
				dropped := droppedSettings(cmd.Flags(), admincmd.BindingIn(before, field), args[1])
				if len(dropped) > 0 {
					cli.Warn(cmd, "%s replaces the whole binding, so these are back at their defaults: %s",
						use, strings.Join(dropped, ", "))
				}
				return nil
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&none, "none", false, "unbind the policy")
	flags.StringVar(&b.Version, "version", "", "SHA-256 of the module (default: the active version)")
	flags.StringVar(&b.OnFault, "on-fault", "",
		"when the policy fails: deny, allow_requested or unavailable (default deny)")
	flags.StringVar(&b.Timeout, "timeout", "", "timeout of one evaluation, 20ms to 500ms (default 50ms)")
	flags.StringVar(&b.Isolation, "isolation", "", "pooled, or fresh: a new instance for each request (default pooled)")
	addConfigFlags(flags, &b.Config, &file)
	r.AddOutputFlags(cmd)
	return cmd
}

// currentDefinition returns the definition of a semaphore or a template, or nil if it cannot be read. It drops the
// error, because the patch that follows reports what is wrong.
func currentDefinition(ctx context.Context, c *client.Client, name string) *client.Definition {
	if s, err := c.Semaphore(ctx, name); err == nil {
		return &s.Definition
	}
	if strings.Contains(name, "*") {
		if t, err := c.Template(ctx, name); err == nil {
			return &t.Definition
		}
	}
	return nil
}

// droppedSettings names the settings of a binding that a new one drops because their flags were left out.
func droppedSettings(flags *pflag.FlagSet, before *client.Binding, policy string) (dropped []string) {
	if before == nil {
		return nil
	}
	add := func(flag, was, usual string) {
		if was != "" && was != usual && !flags.Changed(flag) {
			dropped = append(dropped, fmt.Sprintf("--%s (was %s)", flag, was))
		}
	}
	// Another policy is expected to have another version and configuration.
	if before.Name == policy {
		add("version", fmt.Sprintf("%.12s", before.Version), "")
		if !flags.Changed("config-file") {
			add("config", fmt.Sprintf("%.40q", before.Config), `""`)
		}
	}
	add("on-fault", before.OnFault, policies.OnFaultDeny)
	add("timeout", before.Timeout, "50ms")
	add("isolation", before.Isolation, policies.IsolationPooled)
	return dropped
}
