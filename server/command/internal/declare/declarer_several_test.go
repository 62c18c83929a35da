package declare

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/server/client"
)

// These tests give the rules of record.go files with several policies and names, on several servers.

// definitionOf returns the definition of a semaphore, or of a template if the name has a star.
func (f *fleet) definitionOf(name string) client.Definition {
	if strings.Contains(name, "*") {
		return must(f.client.Template(f.t.Context(), name)).Definition
	}
	return must(f.client.Semaphore(f.t.Context(), name)).Definition
}

// editDefinition changes a semaphore or a template by hand.
func (f *fleet) editDefinition(name string, edit func(*client.Definition)) {
	d := f.definitionOf(name)
	edit(&d)
	if strings.Contains(name, "*") {
		must(f.client.PutTemplate(f.t.Context(), name, d, 0))
	} else {
		must(f.client.Put(f.t.Context(), name, d, 0))
	}
}

// An operator has replaced all bindings by hand. A commit then gives one policy a new module, which must reset exactly
// the bindings that use that module in the file, wherever it stands in their lists.
func TestANewModuleResetsOnlyTheBindingsThatUseIt(t *testing.T) {
	t.Parallel()
	const gold, silver = "{name: gold, config: bytes 1}", "{name: silver, config: bytes 2}"
	pinnedSilver := fmt.Sprintf("{name: silver, config: bytes 2, version: '%x'}", sha256.Sum256(moduleNamed('s')))
	file := "policies: {gold: {file: g.wasm}, silver: {file: s.wasm}, bronze: {file: b.wasm}}\n" +
		"templates: {ci/*: {limit: 1, policy: [" + silver + ", " + gold + "]}}\n" +
		"semaphores:\n" +
		"  list: {limit: 1, policy: [" + gold + ", " + silver + "]}\n" +
		"  pinned: {limit: 1, policy: [" + gold + ", " + pinnedSilver + "]}\n" +
		"  shadowed: {limit: 1, policy: " + gold + ", shadow: " + silver + "}\n"
	names := []string{"ci/*", "list", "pinned", "shadowed"}
	byHand := map[string]*client.Binding{
		"policy": {Name: "builtin:size", Config: "bytes 8"},
		"shadow": {Name: "builtin:size", Config: "bytes 9"},
	}
	for module, want := range map[string][]string{
		"g.wasm": {"ci/* policy", "list policy", "pinned policy", "shadowed policy"},
		"s.wasm": {"ci/* policy", "list policy", "shadowed shadow"},
		"b.wasm": nil,
	} {
		t.Run(module, func(t *testing.T) {
			t.Parallel()
			f := newFleet(t)
			f.check(f.start("a", file))
			f.check(f.start("b", file))
			for _, name := range names {
				f.editDefinition(name, func(d *client.Definition) { d.Policy, d.Shadow = byHand["policy"], byHand["shadow"] })
			}
			next := strings.Replace(file, module, "n.wasm", 1)

			f.check(f.start("a", next))
			f.check(f.reload("b", next))
			f.heartbeats()

			var reset []string
			for _, name := range names {
				d := f.definitionOf(name)
				for field, b := range map[string]*client.Binding{"policy": d.Policy, "shadow": d.Shadow} {
					if b == nil || b.Config != byHand[field].Config {
						reset = append(reset, name+" "+field)
					}
				}
			}
			slices.Sort(reset)
			if diff := cmp.Diff(want, reset); diff != "" {
				t.Errorf("the bindings that were reset (-want +got):\n%s", diff)
			}
		})
	}
}

// Three servers roll out a commit that changes two of four names, while servers with the old file come and go.
func TestEachNameFollowsItsOwnDecisionsThroughARollout(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	names := []string{"db", "cache", "queue", "ci/*"}
	fileOf := func(db, cache, queue, ci int) string {
		const text = "semaphores: {db: {limit: %d}, cache: {limit: %d}, queue: {limit: %d}}\ntemplates: {ci/*: {limit: %d}}"
		return fmt.Sprintf(text, db, cache, queue, ci)
	}
	expect := func(when string, want ...int) {
		t.Helper()
		f.heartbeats()
		var got []int
		for _, name := range names {
			got = append(got, f.definitionOf(name).Limit)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("%s: got the limits %v of %q, want %v", when, got, names, want)
		}
	}
	setLimit := func(name string, limit int) { f.editDefinition(name, func(d *client.Definition) { d.Limit = limit }) }
	old, next := fileOf(10, 20, 30, 40), fileOf(11, 20, 30, 41)
	for _, server := range []string{"a", "b", "c"} {
		f.check(f.start(server, old))
	}
	setLimit("db", 1)
	setLimit("cache", 2)

	f.check(f.start("a", next))
	expect("after the first new server", 11, 2, 30, 41)

	setLimit("ci/*", 4)
	f.check(f.start("b", old))
	expect("after the restart of an old server", 10, 2, 30, 4)

	delete(f.running, "b")
	expect("while another old server runs", 10, 2, 30, 4)

	delete(f.running, "c")
	expect("after the last old server", 11, 2, 30, 4)

	f.check(f.start("b", next))
	expect("after the second new server", 11, 2, 30, 4)
}
