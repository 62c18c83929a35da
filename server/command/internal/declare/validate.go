package declare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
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
		for i, wasm := range append([][]byte{f.Policies[name].Module}, f.Policies[name].Pinned...) {
			_, err := host.Check(ctx, wasm)
			if _, refused := errors.AsType[*policies.Refusal](err); refused && ctx.Err() == nil {
				if i > 0 {
					err = fmt.Errorf("the inactive version %.12s: %w", versionOf(wasm), err)
				}
				problems.add(invalidError{err}, sectionPolicies, name)
			}
		}
	}
	checker := newBindingChecker(nil, f)
	defer checker.close()
	entries := f.entries()
	for _, e := range entries {
		d := canonical(client.Definition{Limit: 1, Policy: e.written.Policy, Shadow: e.written.Shadow})
		checker.expect(d.Policy, d.Shadow)
	}
	seen := map[client.Binding]bool{}
	templates := 0
	for _, e := range entries {
		if f.checkMemory() != nil {
			break
		}
		d, err := normalize(e.written)
		if err := cmp.Or(err, asProblem(semaphore.ValidName(e.name))); err != nil {
			problems.add(err, e.section, e.name)
			continue
		}
		for i, step := range d.Policy.Steps() {
			if err := f.validateBinding(ctx, checker, &step, seen); err != nil {
				problems.add(inStep(d.Policy, i, err), e.section, e.name, "policy", strconv.Itoa(i))
			}
		}
		if err := f.validateBinding(ctx, checker, d.Shadow, seen); err != nil {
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

// validateBinding checks a binding, which may be nil, if its module is built in or in the file. It skips a binding
// that is in seen, and adds it there, so that a mistake in an anchor is reported once.
func (f *File) validateBinding(
	ctx context.Context, checker *bindingChecker, b *client.Binding, seen map[client.Binding]bool,
) error {
	if b == nil || seen[*b] {
		return nil
	}
	seen[*b] = true
	isBuiltin := slices.Contains(policies.BuiltinNames(), b.Name) && !f.hasModule(b)
	if isBuiltin || f.Policies[b.Name].find(b.Version) != nil {
		return checker.check(ctx, *b)
	}
	if strings.HasPrefix(b.Name, "builtin:") && !f.hasModule(b) {
		return invalid("there is no policy %q; the built-in policies are %s",
			b.Name, strings.Join(policies.BuiltinNames(), ", "))
	}
	return nil
}
