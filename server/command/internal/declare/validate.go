package declare

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
)

// Validate returns the *Problems that a file has by itself, or nil. It asks no server, so it passes a binding to a
// policy or a version that somebody may still upload. It stops early if memory is short, which an import reports.
func (f *File) Validate(ctx context.Context, host *policies.Host) error {
	problems := &Problems{file: f}
	for _, name := range slices.Sorted(maps.Keys(f.Policies)) {
		if err := checkNewPolicyName(name); err != nil {
			problems.add(err, sectionPolicies, name)
		}
		_, err := host.Check(ctx, f.Policies[name].Module)
		if _, refused := errors.AsType[*policies.Refusal](err); refused && ctx.Err() == nil {
			problems.add(invalidError{err}, sectionPolicies, name)
		}
	}
	checked := map[client.Binding]bool{}
	templates := 0
	for _, e := range f.entries() {
		if f.checkMemory() != nil {
			break
		}
		d, err := normalize(e.written)
		if err := cmp.Or(err, asProblem(semaphore.ValidName(e.name))); err != nil {
			problems.add(err, e.section, e.name)
			continue
		}
		if err := f.validateBinding(d.Policy, checked); err != nil {
			problems.add(err, e.section, e.name, "policy")
		}
		if err := f.validateBinding(d.Shadow, checked); err != nil {
			problems.add(err, e.section, e.name, "shadow")
		}
		if e.section == sectionTemplates {
			templates++
		}
		if templates == semaphore.TemplatesMax+1 {
			problems.add(errTooManyTemplates, e.section, e.name)
		}
	}
	return problems.orNil()
}

// validateBinding checks a binding, which may be nil, if its module is built in or in the file. It skips the bindings
// in checked, and adds this one.
func (f *File) validateBinding(b *client.Binding, checked map[client.Binding]bool) error {
	if b == nil || checked[*b] {
		return nil
	}
	checked[*b] = true
	if wasm := f.Policies[b.Name].find(b.Version); wasm != nil {
		return checkBinding(wasm, *b)
	}
	if wasm := policies.BuiltinModule(b.Name); wasm != nil {
		return checkBinding(wasm, *b)
	}
	if strings.HasPrefix(b.Name, "builtin:") && !f.hasModule(b) {
		return invalid("there is no policy %q; the built-in policies are %s",
			b.Name, strings.Join(policies.BuiltinNames(), ", "))
	}
	return nil
}
