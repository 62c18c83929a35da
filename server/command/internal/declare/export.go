package declare

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// Export returns what is declared on a server, with the active module of each policy. If all is true, it adds the
// semaphores that requests have created without a template. It calls warn for each binding that it has to leave out.
func Export(ctx context.Context, c *client.Client, all bool, warn func(string)) (*File, error) {
	f := &File{
		Policies:   map[string]module{},
		Semaphores: map[string]client.Definition{},
		Templates:  map[string]client.Definition{},
	}
	for s, err := range c.BriefSemaphores(ctx, "") {
		if err != nil {
			return nil, err
		}
		if s.Declared || (all && s.Status.Template == "") {
			f.Semaphores[s.Name] = withoutDefaults(s.Definition)
		}
	}
	templates, err := cli.Collect(c.Templates(ctx))
	if err != nil {
		return nil, err
	}
	for _, t := range templates {
		f.Templates[t.Pattern] = withoutDefaults(t.Definition)
	}
	for p, err := range c.Policies(ctx) {
		if err != nil {
			return nil, err
		}
		wasm, err := c.Module(ctx, p.Name)
		if err != nil {
			return nil, err
		}
		f.Policies[p.Name] = module{Module: wasm}
	}
	return f, f.completeBindings(ctx, c, warn)
}

// completeBindings makes an export importable. It adds the versions of modules to which bindings are pinned. It also
// drops each shadow, a binding that is not enforced, whose module refuses its configuration. Such a shadow can exist
// because the server checks an upload only against the enforced bindings.
func (f *File) completeBindings(ctx context.Context, c *client.Client, warn func(string)) error {
	checker := newBindingChecker(c, f)
	defer checker.close()
	for _, definitions := range []map[string]client.Definition{f.Semaphores, f.Templates} {
		for _, definition := range definitions {
			checker.expect(definition.Shadow)
		}
		for _, name := range slices.Sorted(maps.Keys(definitions)) {
			definition := definitions[name]
			for _, step := range definition.Policy.Steps() {
				if !f.hasModule(&step) {
					continue
				}
				// If the binding is pinned to a version that f lacks, this call adds that version to f.
				if _, err := checker.loadModule(ctx, step); err != nil {
					return err
				}
			}
			if !f.hasModule(definition.Shadow) {
				continue
			}
			if err := checker.check(ctx, *definition.Shadow); isFailure(err) {
				return err
			} else if err != nil {
				warn(fmt.Sprintf("left out the shadow of %s: %v", name, err))
				definition.Shadow = nil
				definitions[name] = definition
			}
		}
	}
	return nil
}
