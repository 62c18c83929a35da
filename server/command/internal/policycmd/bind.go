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

// A binding attaches a policy to a semaphore or a template, with settings such as a configuration and a timeout. A
// definition has two fields for bindings. The decisions of "policy" are enforced, and those of "shadow" are only
// compared with them. A binding runs its policy's active version, unless --version pins it to a particular one.

// missingPolicy has the error for a wrong POLICY argument, by field. --none would drop a whole list of policies.
var missingPolicy = map[string]string{
	"policy": "give a POLICY; with --remove it is unbound",
	"shadow": "give a POLICY, or --none to remove the shadow",
}

// newPolicyBind makes "policy bind" or "policy shadow". field is the JSON field of the definition that it sets.
func newPolicyBind(use, field, short string) *cobra.Command {
	r := &cli.Remote{}
	var b client.Binding
	var none bool
	var mode bindMode
	var configFile string
	cmd := &cobra.Command{
		Use:   use + " NAME|PATTERN POLICY",
		Short: short,
		Example: fmt.Sprintf("  permitd policy %s exports gold\n"+
			"  permitd policy %[1]s exports gold --version 5d41f0c2 --keep-settings\n"+
			"  permitd policy %[1]s exports --none", use),
		Args: cobra.RangeArgs(1, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			hasPolicy := len(args) == 2
			bothOrNeither := hasPolicy == none
			if bothOrNeither || (hasPolicy && args[1] == "") { // An unset shell variable gives an empty POLICY.
				return errors.New(missingPolicy[field])
			}
			var err error
			if b.Config, err = readConfig(b.Config, configFile); err != nil {
				return err
			}
			if d, err := parse.Duration(b.Timeout); err == nil && d == 0 {
				cli.Warn(cmd, "--timeout 0 does not mean none; leave it out for the default")
			}
			if !none {
				b.Name = args[1]
			}
			return r.CallServer(cmd, cli.RequestTimeout, func(ctx context.Context, c *client.Client) error {
				return bind(ctx, r, cmd, c, args[0], field, b, mode)
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&none, "none", false, "unbind the policy")
	flags.StringVar(&b.Version, "version", "", "SHA-256 of the module (default: the active version)")
	flags.BoolVar(&mode.keepSettings, "keep-settings", false,
		"take the settings that you leave out from the bound policy, except its version")
	flags.StringVar(&b.OnFault, "on-fault", "",
		"when the policy fails: deny, allow_requested or unavailable (default deny)")
	flags.StringVar(&b.Timeout, "timeout", "", "timeout of one evaluation, 20ms to 500ms (default 50ms)")
	flags.StringVar(&b.Isolation, "isolation", "", "pooled, or fresh: a new instance for each request (default pooled)")
	addConfigFlags(flags, &b.Config, &configFile)
	cmd.MarkFlagsMutuallyExclusive("none", "keep-settings")
	if field == "policy" {
		addListFlags(cmd, &mode)
	}
	r.AddOutputFlags(cmd)
	return cmd
}

// addListFlags adds the flags that change a list of policies. A shadow is always one policy.
func addListFlags(cmd *cobra.Command, mode *bindMode) {
	flags := cmd.Flags()
	flags.StringVar(&mode.add, "add", "", "keep the bound policies, and ask this one last, or first with --add=first")
	flags.Lookup("add").NoOptDefVal = "last"
	checkCount := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		isPlace := mode.add == "first" || mode.add == "last"
		if flags.Changed("add") && (!isPlace || len(args) == 3) { // "--add first" gives a third argument.
			return errors.New("write --add, or --add=first")
		}
		return checkCount(cmd, args)
	}
	flags.BoolVar(&mode.remove, "remove", false, "unbind only this policy, and keep the others")
	cmd.MarkFlagsMutuallyExclusive("add", "remove", "none")
	for _, flag := range []string{"keep-settings", "version", "config", "config-file", "on-fault", "timeout", "isolation"} {
		cmd.MarkFlagsMutuallyExclusive("remove", flag)
	}
	cmd.Example += "\n  permitd policy bind exports builtin:size --config 'bytes 1000' --add=first"
}

// bindMode says how a bind treats what is bound already.
type bindMode struct {
	// keepSettings takes the settings whose flags were left out from the enforced binding. That is not the default,
	// because scripts rely on bind to replace the whole binding. Except with add, the version is not kept, so that the
	// same command pins a binding and, without --version, unpins it.
	keepSettings bool
	// add is "first" or "last" to add a step to the list of policies, and otherwise "".
	add string
	// remove takes a step out of that list.
	remove bool
}

// bind sets field, which is "policy" or "shadow", to b in the semaphore or template called name. If b has no name, bind
// removes the binding. In a list of policies, it changes only the step of b's policy.
func bind(
	ctx context.Context, r *cli.Remote, cmd *cobra.Command, c *client.Client,
	name, field string, b client.Binding, mode bindMode,
) error {
	// A token may lack the right to read. That matters only if a shadow has to copy the enforced binding's settings.
	// In the other cases bind goes on, and a problem such as an unknown name shows when the patch is sent.
	before, err := currentDefinition(ctx, c, name)
	if cli.ExitCode(cli.WithExitCode(err)) == cli.ExitUnavailable {
		return err
	}
	known := cmp.Or(before, &client.Definition{})
	enforced := admincmd.StepFor(known.Policy, b.Name)
	isSamePolicy := enforced != nil && enforced.Name == b.Name
	switch {
	case mode.keepSettings && field == "shadow" && err != nil:
		return fmt.Errorf("--keep-settings cannot read the settings: %w", err)
	case mode.keepSettings && before != nil && before.Policy == nil:
		return cli.ExitWith(cli.ExitUsage, fmt.Errorf("%s has no policy yet: leave out --keep-settings", name))
	case mode.keepSettings && before != nil && enforced == nil:
		return cli.ExitWith(cli.ExitUsage, fmt.Errorf("%s is not among the policies of %s (%s): leave out --keep-settings",
			b.Name, name, strings.Join(before.Policy.PolicyNames(), ", ")))
	case !mode.keepSettings && field == "shadow" && isSamePolicy:
		warnOfMissingSettings(cmd, *enforced)
	}

	fields := fieldsOf(b)
	if mode.keepSettings {
		fields = keptFields(cmd.Flags(), field, b, enforced)
	}
	switch {
	case b.Name == "":
		fields = nil
	case mode.remove:
		fields = map[string]string{"name": b.Name, "step": "remove"}
	case mode.add != "":
		fields["step"] = mode.add
		if mode.keepSettings && b.Version == "" {
			delete(fields, "version") // A step that moves keeps its pin too.
		}
	case field == "policy" && len(known.Policy.Steps()) > 1:
		fields["step"] = "same" // The server refuses a single policy for a list without it.
	}
	if err := sendBinding(ctx, r, cmd, c, name, field, fields, before); err != nil {
		return err
	}
	switch {
	case mode == bindMode{keepSettings: true} && field == "policy" && isSamePolicy && b.Version == "":
		warnIfUnpinningSwitches(ctx, cmd, c, *enforced)
	case mode == bindMode{} && b.Name != "":
		replaced := admincmd.StepFor(admincmd.BindingIn(known, field), b.Name)
		if dropped := droppedSettings(cmd.Flags(), replaced, b.Name); len(dropped) > 0 {
			cli.Warn(cmd,
				"without --keep-settings, %s replaces the whole binding, so these are reset to their defaults: %s",
				cmd.Name(), strings.Join(dropped, ", "))
		}
	}
	return nil
}

// sendBinding patches a field of a definition, and prints the result. If fields is nil, it removes the binding. before
// is nil if the token could not read the definition.
func sendBinding(
	ctx context.Context, r *cli.Remote, cmd *cobra.Command, c *client.Client,
	name, field string, fields map[string]string, before *client.Definition,
) error {
	patch := map[string]any{field: nil}
	if fields != nil {
		patch[field] = fields
	}
	var err error
	if r.JSON || !cli.IsTerminal(cmd.OutOrStdout()) {
		err = admincmd.PatchAndPrint(ctx, r, cmd, c, name, patch)
	} else {
		err = admincmd.BindAndExplain(ctx, cmd, c, name, field, patch, before)
	}
	p, refused := errors.AsType[*client.Problem](err)
	switch {
	case refused && p.Field == "policy.step" && fields["step"] == "": // There is a list that the command has not seen.
		fields["step"] = "same"
		return sendBinding(ctx, r, cmd, c, name, field, fields, before)
	case refused && p.Field == "config" && fields != nil && fields["config"] == "":
		p.Detail += "; set the configuration with --config"
	}
	return err
}

// fieldsOf returns b as the fields of a patch. It includes the empty fields, or their previous values would stay.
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

// keptFields is like fieldsOf, but for --keep-settings. It differs in the settings whose flags were left out. A patch
// of "shadow" copies them from the enforced binding. A patch of "policy" omits them, so that it cannot undo a change
// that somebody else has just made.
func keptFields(flags *pflag.FlagSet, field string, b client.Binding, enforced *client.Binding) map[string]string {
	fields := fieldsOf(b)
	for _, setting := range []string{"config", "on_fault", "timeout", "isolation"} {
		switch {
		case isGiven(flags, strings.ReplaceAll(setting, "_", "-")): // The flag's value applies.
		case field == "shadow":
			fields[setting] = fieldsOf(*enforced)[setting]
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
func warnOfMissingSettings(cmd *cobra.Command, enforced client.Binding) {
	enforced.Version = "" // A shadow is expected to have another version.
	if missing := droppedSettings(cmd.Flags(), &enforced, enforced.Name); len(missing) > 0 {
		cli.Warn(cmd, "without --keep-settings, the shadow lacks these settings of the bound policy: %s",
			strings.Join(missing, ", "))
	}
}

// warnIfUnpinningSwitches warns that the active version decides now, if the previous binding was pinned to another.
func warnIfUnpinningSwitches(ctx context.Context, cmd *cobra.Command, c *client.Client, previous client.Binding) {
	p, err := c.Policy(ctx, previous.Name)
	if err == nil && !strings.HasPrefix(p.Versions[0].SHA256, previous.Version) {
		cli.Warn(cmd, "the pin is removed, so the active version %.12s decides now. To keep the pin, add --version %.12s",
			p.Versions[0].SHA256, previous.Version)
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

// droppedSettings lists the settings of the binding before that go back to their defaults, because the command line
// lacks their flags. policy is the name of the policy in the new binding.
func droppedSettings(flags *pflag.FlagSet, before *client.Binding, policy string) (dropped []string) {
	if before == nil {
		return nil
	}
	add := func(flag, previous, defaultValue string) {
		if previous != "" && previous != defaultValue && !isGiven(flags, flag) {
			dropped = append(dropped, fmt.Sprintf("--%s (was %s)", flag, previous))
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
