package declare

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/permitd/permitd/server/client"
)

// uploadModules sends the modules that the server lacks. With an error, it returns the name of the policy concerned.
// The active versions go first, since those uploads delete versions which nothing is bound to yet.
func (im *Importer) uploadModules(
	ctx context.Context, c *client.Client, f *File, stored map[string]client.Policy, entries []*definitionEntry,
) (policy string, _ error) {
	if len(f.Policies) == 0 {
		return "", nil
	}
	// An upload can also make room in a policy that is not in the file. So the versions that are about to be pinned
	// there are read first.
	pinned := map[string][][]byte{}
	for b := range newPins(f, entries) {
		wasm, err := c.ModuleVersion(ctx, b.Name, b.Version)
		if err != nil {
			return b.Name, err
		}
		pinned[b.Name] = append(pinned[b.Name], wasm)
	}
	for _, name := range slices.Sorted(maps.Keys(f.Policies)) {
		m := f.Policies[name]
		if len(m.Pinned) > 0 {
			pinned[name] = m.Pinned
		}
		if isCurrent(stored[name], m.Module) {
			continue
		}
		p, err := c.PutPolicy(ctx, name, bytes.NewReader(m.Module))
		if err != nil {
			return name, err
		}
		im.reportUpload("uploaded the policy "+name, p)
	}
	return im.uploadPinned(ctx, c, pinned)
}

// newPins returns the versions of policies outside the file to which the import pins a binding.
func newPins(f *File, entries []*definitionEntry) map[client.Binding]bool {
	pins := map[client.Binding]bool{}
	add := func(b, before *client.Binding) {
		isUnchanged := b != nil && before != nil && *b == *before
		if b != nil && b.Version != "" && !isUnchanged && !f.hasModule(b) {
			pins[client.Binding{Name: b.Name, Version: b.Version}] = true
		}
	}
	for _, e := range entries {
		add(e.definition.Policy, e.before.Policy)
		add(e.definition.Shadow, e.before.Shadow)
	}
	return pins
}

// uploadPinned stores the missing ones of some versions as inactive. Its results are those of uploadModules.
//
// One upload may delete another of these versions to make room, so it checks again until none is missing. That ends,
// because the server deletes no version that is newer than the active one.
func (im *Importer) uploadPinned(
	ctx context.Context, c *client.Client, pinned map[string][][]byte,
) (policy string, _ error) {
	for again := true; again; {
		again = false
		for _, name := range slices.Sorted(maps.Keys(pinned)) {
			p, err := c.Policy(ctx, name)
			if err != nil {
				return name, err
			}
			for _, wasm := range pinned[name] {
				if hasVersion(p, wasm) {
					continue
				}
				if p, err = c.AddPolicyVersion(ctx, name, bytes.NewReader(wasm)); err != nil {
					return name, err
				}
				im.reportUpload(fmt.Sprintf("uploaded version %.12s of the policy %s", versionOf(wasm), name), p)
				again = true
			}
		}
	}
	return "", nil
}

func (im *Importer) reportUpload(text string, answer client.Policy) {
	im.Report(text)
	for _, warning := range answer.Warnings {
		im.Warn(warning)
	}
}
