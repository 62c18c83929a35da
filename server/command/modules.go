package command

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/parse"
)

// module is a policy in a declaration.
type module struct {
	Module []byte   `yaml:"module"`           // the version in use
	Pinned [][]byte `yaml:"pinned,omitempty"` // other versions that bindings name
}

const versionDigitsMin = 8

func versionOf(wasm []byte) string { return fmt.Sprintf("%x", sha256.Sum256(wasm)) }

// bindingChecker checks bindings against the modules of a declaration in this process, since the server may not have them yet.
type bindingChecker struct {
	client  *client.Client
	modules map[string]module
	checked map[client.Binding]error
}

// find returns the module of a binding. A pinned version that the declaration lacks is read from the server and added.
func (c *bindingChecker) find(ctx context.Context, b client.Binding) ([]byte, error) {
	m := c.modules[b.Name]
	for _, wasm := range append([][]byte{m.Module}, m.Pinned...) {
		if b.Version == "" || len(b.Version) >= versionDigitsMin && strings.HasPrefix(versionOf(wasm), b.Version) {
			return wasm, nil
		}
	}
	wasm, err := c.client.ModuleVersion(ctx, b.Name, b.Version)
	if isNotFound(err) {
		return nil, &exitError{exitData, fmt.Errorf("neither the file nor the server has version %s of the policy %s", b.Version, b.Name)}
	}
	if err == nil {
		c.modules[b.Name] = module{m.Module, append(m.Pinned, wasm)}
	}
	return wasm, err
}

// check returns an error with exitData if the server would refuse a binding to one of the modules.
func (c *bindingChecker) check(ctx context.Context, b client.Binding) error {
	if err, ok := c.checked[b]; ok {
		return err
	}
	wasm, err := c.find(ctx, b)
	if err != nil {
		return err
	}
	timeout, err := parse.Duration(cmp.Or(b.Timeout, "0"))
	if err != nil {
		return &exitError{exitData, fmt.Errorf("timeout %w", err)}
	}
	if err = policies.CheckModuleBinding(wasm, engine.Binding{Config: b.Config, OnFault: b.OnFault, Timeout: timeout, Isolation: b.Isolation}); err != nil {
		err = &exitError{exitData, err}
	}
	c.checked[b] = err
	return err
}

// hasVersion reports whether the server stores a module of a policy.
func hasVersion(p client.Policy, wasm []byte) bool {
	version := versionOf(wasm)
	for _, v := range p.Versions {
		if v.SHA256 == version {
			return true
		}
	}
	return false
}

func isCurrent(p client.Policy, wasm []byte) bool {
	return len(p.Versions) > 0 && p.Versions[0].SHA256 == versionOf(wasm)
}

// checkModules has the server check the modules that it lacks, and returns the policies that it has.
func checkModules(ctx context.Context, c *client.Client, d *declaration, wrong *problems) (map[string]client.Policy, error) {
	if len(d.Policies) == 0 {
		return nil, nil
	}
	stored, size := map[string]client.Policy{}, 0
	for p, err := range c.Policies(ctx) {
		if err != nil {
			return nil, err
		}
		stored[p.Name] = p
		for _, v := range p.Versions {
			size += v.Size
		}
	}
	count, uploads := len(stored), 0
	for _, name := range slices.Sorted(maps.Keys(d.Policies)) {
		m, p := d.Policies[name], stored[name]
		if p.Name == "" {
			count++
		}
		for i, wasm := range append([][]byte{m.Module}, m.Pinned...) {
			if isCurrent(p, wasm) || i > 0 && hasVersion(p, wasm) {
				continue
			}
			check := c.CheckPolicy
			if i > 0 {
				check = c.CheckPolicyVersion
			}
			_, err := check(ctx, name, bytes.NewReader(wasm))
			size, uploads = size+len(wasm), uploads+1
			if err == nil && (i > 0 || uploads > 1) && (count > policies.PoliciesMax || size > policies.ModulesMax) { // the server sees one at a time
				err = &exitError{exitData, fmt.Errorf("the server keeps at most %d policies with %d MiB: delete some first", policies.PoliciesMax, policies.ModulesMax>>20)}
			}
			if err != nil {
				wrong.add(err, "policies", name)
			}
		}
	}
	return stored, nil
}

// upload sends the modules that a stored policy lacks. The version in use goes first, since that upload drops versions which nothing is
// bound to yet.
func (m module) upload(ctx context.Context, c *client.Client, name string, stored client.Policy, told func(string)) (err error) {
	if !isCurrent(stored, m.Module) {
		if stored, err = c.PutPolicy(ctx, name, bytes.NewReader(m.Module)); err != nil {
			return err
		}
		told("uploaded the policy " + name)
	}
	for _, wasm := range m.Pinned {
		if hasVersion(stored, wasm) {
			continue
		}
		if stored, err = c.AddPolicyVersion(ctx, name, bytes.NewReader(wasm)); err != nil {
			return err
		}
		told(fmt.Sprintf("uploaded version %.12s of the policy %s", versionOf(wasm), name))
	}
	return nil
}
