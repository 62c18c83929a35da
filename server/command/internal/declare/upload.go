package declare

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/permitd/permitd/server/client"
)

// The server has limited room for modules. To make room for an upload, it may delete old versions of any policy, unless
// a binding is pinned to them. But an import stores its bindings only after its uploads. So an upload may delete a
// version that the import is about to pin, and the import must then upload that version again.

// uploadModules uploads the modules that the server lacks: first the active versions, and then the pinned ones. stored
// has the server's policies by name. With an error, uploadModules returns the name of the policy concerned.
func (im *Importer) uploadModules(
	ctx context.Context, c *client.Client, f *File, stored map[string]client.Policy, entries []*definitionEntry,
) (policy string, _ error) {
	if len(f.Policies) == 0 {
		return "", nil
	}
	// pinned has the modules that must be stored at the end, by policy. The modules of policies outside the file are
	// downloaded first, before an upload can delete them.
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
		if isActiveVersion(stored[name], m.Module) {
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
		for _, step := range b.Steps() {
			if step.Version != "" && !slices.Contains(before.Steps(), step) && !f.hasModule(&step) {
				pins[client.Binding{Name: step.Name, Version: step.Version}] = true
			}
		}
	}
	for _, e := range entries {
		add(e.merged.Policy, e.before.Policy)
		add(e.merged.Shadow, e.before.Shadow)
	}
	return pins
}

// uploadPinned uploads each module in pinned that the server lacks, as an inactive version of its policy. With an
// error, it returns the name of the policy concerned.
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
