// Package declare is permitd import, export and serve --declare: it reads a file of definitions, compares it with a
// server, and makes the server agree with it. It talks to the server through the public API only.
//
// An import takes these steps:
//
//  1. [Read] parses the file, and loads the modules that it names (file.go).
//  2. [Importer.Import] checks the modules (modules.go). It merges each semaphore and template with what the server
//     has (entry.go), and has the server validate the result (import.go, prefetch.go).
//  3. If nothing is invalid, it applies the changes, in an order that keeps each module with its own configurations
//     (replace.go). A dry run only lists the changes (preview.go).
//  4. With Prune, it removes what the file lacks (prune.go).
package declare

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/parse"
)

// File is a file of definitions.
type File struct {
	Policies   map[string]module            `yaml:"policies,omitempty"`
	Semaphores map[string]client.Definition `yaml:"semaphores"`
	Templates  map[string]client.Definition `yaml:"templates,omitempty"`

	// lines has the line number of each value, for errors and warnings.
	lines parse.Lines
	// memoryGuard is the checkMemory argument of Read. It may be nil.
	memoryGuard func(bytes int) error
}

// Read reads the text of a file strictly. readFile returns a module that the file names, by its path as it is written
// there. The error has all problems, with their lines.
//
// Unless checkMemory is nil, Read calls it repeatedly with the bytes that its next step needs, and stops at an error.
// An import of the file calls checkMemory too, from several goroutines.
func Read(text []byte, readFile func(string) ([]byte, error), checkMemory func(int) error) (f *File, err error) {
	f = &File{memoryGuard: checkMemory}
	// JSON is parsed as YAML, for which // starts no comment. So a slot that was commented out of a list would still be
	// a slot, and be granted.
	options := parse.Options{RefuseComments: true, CheckMemory: checkMemory}
	if f.lines, err = parse.YAMLWith(text, f, options); err != nil {
		return nil, err
	}
	problems := &Problems{file: f}
	for _, name := range slices.Sorted(maps.Keys(f.Policies)) {
		if err := f.checkMemory(); err != nil {
			return nil, err
		}
		m := f.Policies[name]
		switch {
		case (m.File == "") == (m.Module == nil):
			err = errors.New("a policy needs either file, the path of a .wasm file, or module")
		case m.File == "":
			continue
		case !strings.HasSuffix(strings.ToLower(m.File), ".wasm"):
			// Otherwise a pull request could have any file sent to the server.
			err = fmt.Errorf("file must be the path of a .wasm file, not %q", m.File)
		default:
			m.Module, err = readFile(m.File)
			f.Policies[name] = m
		}
		if err != nil {
			problems.add(invalidError{err}, sectionPolicies, name, "file")
		}
	}
	return f, problems.orNil()
}

// checkMemory returns an error if memory is short already.
func (f *File) checkMemory() error {
	if f.memoryGuard == nil {
		return nil
	}
	return f.memoryGuard(0)
}

// Empty reports whether the file has nothing but comments, as a failed export leaves it.
func (f *File) Empty() bool { return len(f.lines) == 0 }

// TenantsWithBudgets counts the entries of the semaphores' share_budgets that are not empty.
func (f *File) TenantsWithBudgets() (count int) {
	for _, d := range f.Semaphores {
		for _, budgets := range d.Lists().ShareBudgets {
			if len(budgets) > 0 {
				count++
			}
		}
	}
	return count
}

// hasModule reports whether the file has the module of a policy that b runs. b may be nil.
func (f *File) hasModule(b *client.Binding) bool {
	return slices.ContainsFunc(b.PolicyNames(), func(name string) bool { return f.Policies[name].Module != nil })
}

// withoutOwnModules returns a definition without the bindings whose policies are in the file.
func (f *File) withoutOwnModules(d client.Definition) client.Definition {
	d.Policy = f.withoutOwnSteps(d.Policy)
	d.Shadow = f.withoutOwnSteps(d.Shadow)
	return d
}

// standIn is a step that every server accepts.
var standIn = client.Binding{Name: "builtin:size", Config: "standin 1"}

// withoutOwnSteps is withoutOwnModules for one field. A list keeps its length, so that the server's errors have the
// right numbers of steps, and so that a server which knows no lists refuses it.
func (f *File) withoutOwnSteps(b *client.Binding) *client.Binding {
	if !f.hasModule(b) {
		return b
	}
	steps := b.Steps()
	if len(steps) == 1 {
		return nil
	}
	for i := range steps {
		if f.hasModule(&steps[i]) {
			steps[i] = standIn
		}
	}
	return client.Chain(steps...)
}

// ResolvePath resolves a path that is written in a file, from that file's directory.
func ResolvePath(file, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(filepath.Dir(file), path)
}
