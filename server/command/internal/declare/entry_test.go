package declare

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/server/client/permitdtest"
)

// The server has the entry before, and then gets the entry file without --lower. No slot may come into service that
// neither of the two allows.
func TestAnImportAppliesSlotsOrKeepsThemWithTheirDisabledOnes(t *testing.T) {
	t.Parallel()
	const (
		trees         = "slots: [oak, elm, fir], disabled_slots: [oak]"
		treesSettings = `disabled_slots ["oak"], limit 3, slots ["oak","elm","fir"]`
		lowersTo2     = "; --lower lowers it to 2, which can delay or refuse callers"
	)
	for name, c := range map[string]struct {
		before, file, want string
		reported           []string
		// refusal is the error. Default: none.
		refusal string
	}{
		"a retired slot": {
			before: trees, file: "slots: [elm, fir], disabled_slots: []", want: `limit 2, slots ["elm","fir"]`,
			reported: []string{"changed db", "removed the slot oak from db"},
		},
		"a revoked key": {
			before: "slots: [a, b]", file: "slots: [b]", want: `limit 1, slots ["b"]`,
			reported: []string{"changed db", "removed the slot a from db"},
		},
		"a replaced name": {
			before: trees, file: "slots: [oak, elm, ash]",
			want:     `disabled_slots ["oak"], limit 3, slots ["oak","elm","ash"]`,
			reported: []string{"changed db", "removed the slot fir from db"},
		},
		"a plain limit that is as high": {
			before: "slots: [a]", file: "limit: 1", want: "limit 1",
			reported: []string{"changed db", "removed the slot a from db"},
		},
		"a lower plain limit": {
			before: trees, file: "limit: 2, slots: [], disabled_slots: []", want: treesSettings,
			refusal: "line 1: db: the limit stays 3" + lowersTo2,
		},
		"a lower plain limit with a disabled number": {
			before: trees, file: "limit: 2, disabled_slots: [1]", want: treesSettings,
			refusal: "line 1: db: the limit stays 3" + lowersTo2,
		},
		"names in place of a higher plain limit": {
			before: "limit: 5, disabled_slots: [4]", file: "slots: [a, b], disabled_slots: [a], description: new",
			want: `description new, disabled_slots ["4"], limit 5`, reported: []string{"changed db"},
			refusal: "line 1: db: the slots were not applied, and the limit stays 5" + lowersTo2,
		},
		"names on a later line of the file": {
			before: "limit: 5", file: "ttl: 30s,\n  slots: [a]", want: "limit 5",
			refusal: "line 2: db: the slots were not applied, and the limit stays 5; " +
				"--lower lowers it to 1, which can delay or refuse callers",
		},
		"numbers on both sides": {
			before: "limit: 4, disabled_slots: [1, 3]", file: "limit: 2, disabled_slots: [0, 1]",
			want: `disabled_slots ["1","3","0"], limit 4`, reported: []string{"changed db"},
			refusal: "line 1: db: the limit stays 4" + lowersTo2,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := &fleet{t: t, client: permitdtest.Start(t).Client}
			expectImport(t, f.client, Importer{}, dbFile(c.before), "declared db")

			reported, err := importText(t, f.client, Importer{}, dbFile(c.file))

			var refusal string
			if problems, ok := errors.AsType[*Problems](err); ok && problems.OnlyLimits {
				refusal = err.Error()
			} else {
				f.check(err)
			}
			if refusal != c.refusal {
				t.Errorf("got the refusal %q, want %q", refusal, c.refusal)
			}
			if diff := cmp.Diff(c.reported, reported); diff != "" {
				t.Errorf("the report (-want +got):\n%s", diff)
			}
			f.expect(c.want)
			if again, _ := importText(t, f.client, Importer{}, dbFile(c.file)); again != nil { // The refusal repeats.
				t.Errorf("a second import reported %q, want nothing", again)
			}
		})
	}
}

func TestADryRunNamesTheSlotsThatWouldBeRemoved(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	expectImport(t, c, Importer{}, "templates: {gpu/*: {slots: [a, b, c]}}", "declared the template gpu/*")
	const file = "templates: {gpu/*: {slots: [b]}}"

	expectImport(t, c, Importer{DryRun: true}, file,
		`would change the template gpu/*: limit 3 → 1, slots ["a","b","c"] → ["b"]`,
		"would remove the slot a from the template gpu/*", "would remove the slot c from the template gpu/*")
	expectImport(t, c, Importer{}, file, "changed the template gpu/*",
		"removed the slot a from the template gpu/*", "removed the slot c from the template gpu/*")
}

func TestASlotThatWasAddedByHandStaysUntilTheDeclaredFileChangesItsSlots(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	f.check(f.start("a", dbFile("slots: [oak, elm]")))
	f.edit(map[string]any{"slots": []string{"oak", "elm", "fir"}})

	f.check(f.start("a", dbFile("slots: [oak, elm]")))
	f.expect(`limit 3, slots ["oak","elm","fir"]`)
	f.check(f.reload("a", dbFile("slots: [oak, elm], description: new")))
	f.expect(`description new, limit 3, slots ["oak","elm","fir"]`)
	f.check(f.reload("a", dbFile("slots: [oak, ash], description: new")))
	f.expect(`description new, limit 2, slots ["oak","ash"]`)
}
