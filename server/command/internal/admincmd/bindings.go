package admincmd

// This file shows which policies a semaphore or a template has, for get, template get and policy bind.
//
// A binding is a policy's name with the settings under which it runs. A definition has two fields for bindings:
// "policy" decides on requests, and "shadow" is a policy on trial, whose decisions are not enforced.

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
)

// configLinesShown is how many lines of a policy's configuration are printed.
const configLinesShown = 20

// explainBindings inserts the settings of the policy and of the shadow below their names.
func (rows *Details) explainBindings(ctx context.Context, c *client.Client, d *client.Definition) {
	for _, field := range []string{"policy", "shadow"} {
		if at := slices.IndexFunc(*rows, func(row [2]string) bool { return row[0] == field }); at >= 0 {
			*rows = slices.Insert(*rows, at+1, bindingDetails(ctx, c, BindingIn(d, field))...)
		}
	}
}

// BindingIn returns the policy or the shadow of a definition, or nil if it has none.
func BindingIn(d *client.Definition, field string) *client.Binding {
	if field == "shadow" {
		return d.Shadow
	}
	return d.Policy
}

// StepFor returns the binding that a bind of a policy replaces. That is b itself, unless b is a list. Then it is the
// step of that policy, or nil.
func StepFor(b *client.Binding, policy string) *client.Binding {
	steps := b.Steps()
	for _, step := range steps {
		if len(steps) == 1 || step.Name == policy {
			return &step
		}
	}
	return nil
}

// bindingDetails returns the settings of a binding. They are indented, so a script that looks for the line of the
// policy finds only one.
func bindingDetails(ctx context.Context, c *client.Client, b *client.Binding) (rows Details) {
	if steps := b.Steps(); len(steps) > 1 {
		for i, step := range steps {
			rows.Add(fmt.Sprint("  step ", i+1), step.Name)
			for _, row := range bindingDetails(ctx, c, &step) {
				rows = append(rows, [2]string{"  " + row[0], row[1]})
			}
		}
		return rows
	}
	rows.Add("  version", describeVersion(ctx, c, b))
	lines := strings.FieldsFunc(b.Config, func(r rune) bool { return r == '\n' || r == '\r' })
	for _, line := range lines[:min(len(lines), configLinesShown)] {
		rows = append(rows, [2]string{"  config", line}) // Details.Add would drop the line "0".
	}
	if more := len(lines) - configLinesShown; more > 0 {
		rows.Add("  config", fmt.Sprintf("(and %d more; --json has all lines)", more))
	}
	rows.Add("  on_fault", cmp.Or(b.OnFault, policies.OnFaultDeny))
	rows.Add("  timeout", b.Timeout)
	rows.Add("  isolation", b.Isolation)
	return rows
}

// describeVersion returns which version a binding runs, and whether it is pinned. It names the active version only if
// the token may read it.
func describeVersion(ctx context.Context, c *client.Client, b *client.Binding) string {
	if b.Version == "" && policies.BuiltinModule(b.Name) != nil {
		return "built in"
	}
	active := ""
	if p, err := c.Policy(ctx, b.Name); err == nil {
		active = p.Versions[0].SHA256
	}
	switch {
	case b.Version == "" && active == "":
		return "follows the active version"
	case b.Version == "":
		return fmt.Sprintf("%.12s, follows the active version", active)
	case active == "" || strings.HasPrefix(active, b.Version):
		return fmt.Sprintf("%.12s, pinned", b.Version)
	}
	return fmt.Sprintf("%.12s, pinned; the active version is %.12s", b.Version, active)
}

// addBinding adds a binding with its settings, or a line that there is none.
func (rows *Details) addBinding(ctx context.Context, c *client.Client, label string, b *client.Binding) {
	if b == nil {
		rows.Add(label, "none")
		return
	}
	*rows = append(*rows, [2]string{label, strings.Join(b.PolicyNames(), ", ")})
	*rows = append(*rows, bindingDetails(ctx, c, b)...)
}

// bindingChanges describes the bindings after a change of changedField, each with the binding that it replaced. The
// other field can change too, since the server removes a shadow that equals the policy. before is nil if the token
// could not read the earlier definition.
func bindingChanges(
	ctx context.Context, c *client.Client, changedField string, before, after *client.Definition,
) (rows Details) {
	for _, field := range []string{"policy", "shadow"} {
		now := BindingIn(after, field)
		replaced := before != nil && !reflect.DeepEqual(BindingIn(before, field), now)
		if field == changedField || replaced || now != nil {
			rows.addBinding(ctx, c, field, now)
		}
		if replaced {
			rows.addBinding(ctx, c, field+" was", BindingIn(before, field))
		} else if field == changedField && before != nil {
			rows.Add(field+" was", "the same")
		}
	}
	return rows
}

// BindAndExplain applies the patch of a binding, and shows a person what runs now and what ran before.
func BindAndExplain(
	ctx context.Context,
	cmd *cobra.Command,
	c *client.Client,
	name, field string,
	patch map[string]any,
	before *client.Definition,
) error {
	s, t, err := applyPatch(ctx, cmd, c, name, patch)
	if err != nil {
		return err
	}
	after := &s.Definition
	if t != nil {
		after = &t.Definition
	}
	rows := bindingChanges(ctx, c, field, before, after)
	return rows.Print(cmd.OutOrStdout())
}
