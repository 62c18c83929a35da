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
	var keep bool
	var file string
	cmd := &cobra.Command{
		Use:   use + " NAME|PATTERN POLICY",
		Short: short,
		Example: fmt.Sprintf("  permitd policy %s exports gold\n"+
			"  permitd policy %[1]s exports gold --version 5d41f0c2 --keep-settings\n"+
			"  permitd policy %[1]s exports --none", use),
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if (len(args) == 2) == none || (!none && args[1] == "") { // An unset variable gives an empty POLICY.
				return errors.New("give a POLICY, or --none to unbind")
			}
			var err error
			if b.Config, err = readConfig(b.Config, file); err != nil {
				return err
			}
			if d, err := parse.Duration(b.Timeout); err == nil && d == 0 {
				cli.Warn(cmd, "--timeout 0 does not mean none; leave it out for the default")
			}
			if !none {
				b.Name = args[1]
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				return bind(ctx, r, cmd, c, args[0], field, b, keep)
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&none, "none", false, "unbind the policy")
	flags.StringVar(&b.Version, "version", "", "SHA-256 of the module (default: the active version)")
	flags.BoolVar(&keep, "keep-settings", false,
		"take the settings that you leave out from the bound policy, except its version")
	flags.StringVar(&b.OnFault, "on-fault", "",
		"when the policy fails: deny, allow_requested or unavailable (default deny)")
	flags.StringVar(&b.Timeout, "timeout", "", "timeout of one evaluation, 20ms to 500ms (default 50ms)")
	flags.StringVar(&b.Isolation, "isolation", "", "pooled, or fresh: a new instance for each request (default pooled)")
	addConfigFlags(flags, &b.Config, &file)
	cmd.MarkFlagsMutuallyExclusive("none", "keep-settings")
	r.AddOutputFlags(cmd)
	return cmd
}

// bind sets a field of the definition of a semaphore or a template to b, or removes it if b has no name. With keep, the
// settings whose flags were left out are those of the bound policy. That is not the default, because scripts rely on
// bind to replace the whole binding. The version is never kept, so that the same command pins a binding and, without
// --version, unpins it.
func bind(
	ctx context.Context, r *cli.Remote, cmd *cobra.Command, c *client.Client,
	name, field string, b client.Binding, keep bool,
) error {
	// Only a shadow that keeps the settings depends on this read. Otherwise the patch reports what is wrong.
	before, err := currentDefinition(ctx, c, name)
	var bound *client.Binding
	if before != nil {
		bound = before.Policy
	}
	switch {
	case keep && field == "shadow" && err != nil:
		return fmt.Errorf("--keep-settings cannot read the settings: %w", err)
	case keep && before != nil && bound == nil:
		return cli.ExitWith(cli.ExitUsage, fmt.Errorf("%s has no policy yet: leave out --keep-settings", name))
	case !keep && field == "shadow" && bound != nil && bound.Name == b.Name:
		warnOfMissingSettings(cmd, *bound)
	}

	patch := map[string]any{field: nil}
	if keep {
		patch[field] = keptFields(cmd.Flags(), field, b, bound)
	} else if b.Name != "" {
		patch[field] = fieldsOf(b)
	}
	if r.JSON || !cli.IsTerminal(cmd.OutOrStdout()) {
		err = admincmd.PatchAndPrint(ctx, r, cmd, c, name, patch)
	} else {
		err = admincmd.BindAndExplain(ctx, cmd, c, name, field, patch, before)
	}
	if p, ok := errors.AsType[*client.Problem](err); ok && p.Field == "config" && b.Config == "" && b.Name != "" {
		p.Detail += "; set the configuration with --config"
	}
	if err == nil && keep && field == "policy" && bound != nil && bound.Name == b.Name && b.Version == "" {
		warnIfUnpinningSwitches(ctx, cmd, c, *bound)
	}
	if err != nil || keep || b.Name == "" || before == nil {
		return err
	}
	if dropped := droppedSettings(cmd.Flags(), admincmd.BindingIn(before, field), b.Name); len(dropped) > 0 {
		cli.Warn(cmd, "without --keep-settings, %s replaces the whole binding, so these are back at their defaults: %s",
			cmd.Name(), strings.Join(dropped, ", "))
	}
	return nil
}

// fieldsOf returns a binding for a patch. It names all fields, or those of the previous binding would stay.
func fieldsOf(b client.Binding) map[string]string {
	return map[string]string{
		"name":      b.Name,
		"version":   b.Version,
		"config":    b.Config,
		"on_fault":  b.OnFault,
		"timeout":   cmp.Or(b.Timeout, "0s"),
		"isolation": b.Isolation,
	}
}

// keptFields is fieldsOf for --keep-settings. A shadow copies from bound the settings whose flags were left out. The
// policy's own patch omits them, so that it cannot undo a change that somebody else has just made.
func keptFields(flags *pflag.FlagSet, field string, b client.Binding, bound *client.Binding) map[string]string {
	fields := fieldsOf(b)
	for _, setting := range []string{"config", "on_fault", "timeout", "isolation"} {
		switch {
		case isGiven(flags, strings.ReplaceAll(setting, "_", "-")):
		case field == "shadow":
			fields[setting] = fieldsOf(*bound)[setting]
		default:
			delete(fields, setting)
		}
	}
	return fields
}

// isGiven reports whether the command line has the flag of a setting. --config-file counts as --config.
func isGiven(flags *pflag.FlagSet, flag string) bool {
	return flags.Changed(flag) || flag == "config" && flags.Changed("config-file")
}

// warnOfMissingSettings names the settings of the bound policy that its shadow will not have.
func warnOfMissingSettings(cmd *cobra.Command, bound client.Binding) {
	bound.Version = "" // A shadow is expected to have another version.
	if missing := droppedSettings(cmd.Flags(), &bound, bound.Name); len(missing) > 0 {
		cli.Warn(cmd, "without --keep-settings, the shadow lacks these settings of the bound policy: %s",
			strings.Join(missing, ", "))
	}
}

// warnIfUnpinningSwitches says which version decides now, if a binding was pinned to another one than the active one.
func warnIfUnpinningSwitches(ctx context.Context, cmd *cobra.Command, c *client.Client, was client.Binding) {
	p, err := c.Policy(ctx, was.Name)
	if err == nil && !strings.HasPrefix(p.Versions[0].SHA256, was.Version) {
		cli.Warn(cmd, "the pin is removed, so the active version %.12s decides now. To keep the pin, add --version %.12s",
			p.Versions[0].SHA256, was.Version)
	}
}

// currentDefinition returns the definition of a semaphore or a template.
func currentDefinition(ctx context.Context, c *client.Client, name string) (*client.Definition, error) {
	s, err := c.Semaphore(ctx, name)
	if err == nil {
		return &s.Definition, nil
	}
	if strings.Contains(name, "*") {
		if t, err := c.Template(ctx, name); err == nil {
			return &t.Definition, nil
		}
	}
	return nil, err
}

// droppedSettings names the settings of a binding that a new one drops because their flags were left out.
func droppedSettings(flags *pflag.FlagSet, before *client.Binding, policy string) (dropped []string) {
	if before == nil {
		return nil
	}
	add := func(flag, was, usual string) {
		if was != "" && was != usual && !isGiven(flags, flag) {
			dropped = append(dropped, fmt.Sprintf("--%s (was %s)", flag, was))
		}
	}
	// Another policy is expected to have another version and configuration.
	if before.Name == policy {
		add("version", fmt.Sprintf("%.12s", before.Version), "")
		add("config", fmt.Sprintf("%.40q", before.Config), `""`)
	}
	add("on-fault", before.OnFault, policies.OnFaultDeny)
	add("timeout", before.Timeout, "50ms")
	add("isolation", before.Isolation, policies.IsolationPooled)
	return dropped
}
