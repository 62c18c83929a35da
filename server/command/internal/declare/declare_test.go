package declare

import (
	"errors"
	"io/fs"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/command/internal/cli"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func noFiles(string) ([]byte, error) { return nil, fs.ErrNotExist }

// importText imports a file, and returns the lines that the importer reported.
func importText(t *testing.T, c *client.Client, im Importer, text string) (reported []string, err error) {
	t.Helper()
	im.LowerFlag = "--lower"
	im.Report = func(line string) { reported = append(reported, line) }
	im.Warn = func(line string) { t.Log(line) }
	err = im.Import(t.Context(), c, must(Read([]byte(text), noFiles, nil)))
	return reported, err
}

// expectImport ends the test unless the import succeeds and reports these lines.
func expectImport(t *testing.T, c *client.Client, im Importer, text string, want ...string) {
	t.Helper()
	reported, err := importText(t, c, im, text)
	if err != nil || !slices.Equal(reported, want) {
		t.Fatalf("got %q and %v, want %q", reported, err, want)
	}
}

func TestADryRunChangesNothingAndASecondImportHasNothingToDo(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	const file = "semaphores: {db: {limit: 2, min_hold: 60s}}\ntemplates: {ci/*: {limit: 1}}"
	expectImport(t, c, Importer{DryRun: true}, file, "would declare db: limit 2, min_hold 1m",
		"would declare the template ci/*: limit 1")
	expectImport(t, c, Importer{}, file, "declared db", "declared the template ci/*")
	expectImport(t, c, Importer{}, file)

	larger := strings.Replace(file, "limit: 2", "limit: 3", 1)
	expectImport(t, c, Importer{DryRun: true}, larger, "would change db: limit 2 → 3")
	expectImport(t, c, Importer{}, larger, "changed db")
}

// The check by an impossible revision needs the server to validate before it compares revisions.
func TestEveryInvalidEntryIsFoundBeforeAnyIsStored(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	expectImport(t, c, Importer{}, "semaphores: {old: {limit: 1}}", "declared old")
	reported, err := importText(t, c, Importer{}, `semaphores:
  fine: {limit: 1}
  new: {limit: 1, max_waiters: -1}
  old: {limit: 1, policy: {name: missing}}
templates:
  ci/*: {limit: 1, share_max: 5}`)
	problems, ok := errors.AsType[*Problems](err)
	if !ok {
		t.Fatalf("got %v, want Problems", err)
	}
	if problems.Failure != nil || problems.OnlyLimits {
		t.Errorf("got Failure %v and OnlyLimits %t, want neither", problems.Failure, problems.OnlyLimits)
	}
	if reported != nil {
		t.Errorf("got the changes %q, want none", reported)
	}
	for _, want := range []string{"line 3: new: ", "line 4: old: ", "line 6: ci/*: "} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q is missing from %v", want, err)
		}
	}
	if _, err := c.Semaphore(t.Context(), "fine"); !isNotFound(err) {
		t.Errorf("the valid entry was stored: %v", err)
	}
}

func TestAPauseStaysAndALimitGoesDownOnlyOnRequest(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	must(c.Put(t.Context(), "db", client.Definition{Limit: 5, Paused: true}, 0))
	expect := func(limit int) {
		t.Helper()
		d := must(c.Semaphore(t.Context(), "db")).Definition
		if d.Limit != limit || !d.Paused || d.Description != "orders" {
			t.Errorf("got %+v, want the limit %d, the pause and the description", d, limit)
		}
	}
	const file = "semaphores: {db: {limit: 2, description: orders}}"
	_, err := importText(t, c, Importer{}, file)
	if problems, ok := errors.AsType[*Problems](err); !ok || !problems.OnlyLimits {
		t.Fatalf("got %v, want Problems with OnlyLimits", err)
	}
	const want = "line 1: db: the limit stays 5; --lower lowers it to 2, which can delay or refuse callers"
	if err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
	expect(5)
	expectImport(t, c, Importer{Lower: true}, file, "changed db")
	expect(2)
}

func TestPruneRemovesOnlyIdleNamesUnderItsPrefix(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	for _, name := range []string{"ci/held", "ci/idle", "ci/kept", "other"} {
		must(c.Put(t.Context(), name, client.Definition{Limit: 1}, 0))
	}
	must(c.Acquire(t.Context(), "ci/held", client.Request{}))
	im := Importer{Prune: true, Prefix: "ci/"}
	expectImport(t, c, im, "semaphores: {ci/kept: {limit: 1}}", "skipped ci/held: it is held", "removed ci/idle")
	must(c.Semaphore(t.Context(), "other"))
	if im.CheckNotEmpty(must(Read([]byte("semaphores: {other: {limit: 1}}"), noFiles, nil))) == nil {
		t.Error("a file with nothing under the prefix may prune")
	}
}

func TestAnExportLeavesOutDefaultsAndCanBeImportedUnchanged(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	expectImport(t, c, Importer{}, "semaphores: {db: {limit: 2}}\ntemplates: {gpu/*: {slots: [a, b]}}", "declared db",
		"declared the template gpu/*")
	f := must(Export(t.Context(), c, false, func(line string) { t.Errorf("got the message %q, want none", line) }))
	if f.Semaphores["db"] != (client.Definition{Limit: 2}) || f.Templates["gpu/*"].Limit != 0 || len(f.Templates) != 1 {
		t.Errorf("exported %+v, want db with only its limit 2, and only the template gpu/*, without a limit", f)
	}
	unexpected := func(line string) { t.Errorf("got the message %q, want none", line) }
	im := Importer{Prune: true, Report: unexpected, Warn: unexpected}
	if err := im.Import(t.Context(), c, f); err != nil {
		t.Error(err)
	}
}

func TestTemplateForChoosesAsTheServerDoes(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	for _, pattern := range []string{"a*", "*b", "a*b", "ab*", "*ü*", "a**", "abc"} {
		must(c.PutTemplate(t.Context(), pattern, client.Definition{Limit: 1}, 0))
	}
	templates := must(cli.Collect(c.Templates(t.Context())))
	for _, name := range []string{"a", "b", "ab", "abc", "abcb", "axb", "aü", "üb"} {
		got := TemplateFor(templates, name).Pattern
		want := must(c.Semaphore(t.Context(), name)).Status.Template
		if got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	if got := TemplateFor(templates, "x"); got != nil {
		t.Errorf("x: got the template %s, want none", got.Pattern)
	}
}

func TestAPolicyOfAFileNeedsOneReadableWasmModule(t *testing.T) {
	t.Parallel()
	for policy, want := range map[string]string{
		"{}":                   "needs either file",
		"{file: notes.txt}":    "must be the path of a .wasm file",
		"{file: missing.wasm}": fs.ErrNotExist.Error(),

		"{inactive: [next.wasm]}":                           "needs either file",
		"{module: !!binary AA==, inactive: [notes.txt]}":    "inactive must be the path of a .wasm file",
		"{module: !!binary AA==, inactive: [missing.wasm]}": fs.ErrNotExist.Error(),
	} {
		_, err := Read([]byte("policies:\n  gold: "+policy), noFiles, nil)
		if err == nil || !strings.HasPrefix(err.Error(), "line 2: gold: ") || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", policy, err, want)
		}
	}
}

// Two customers were edited during a trial, and the file that enforces the template wants one of them to go on.
func TestAnImportEndsACopiedTrialUnlessItsFileAsksForIt(t *testing.T) {
	t.Parallel()
	c := permitdtest.Start(t).Client
	must(c.PutTemplate(t.Context(), "api/*", client.Definition{Limit: 1, ObserveOnly: true}, 0))
	must(c.Patch(t.Context(), "api/listed", map[string]any{"limit": 5}))
	must(c.Patch(t.Context(), "api/unlisted", map[string]any{"limit": 5}))

	const file = "semaphores: {api/listed: {limit: 5, observe_only: true}}\ntemplates: {api/*: {limit: 1}}"
	expectImport(t, c, Importer{}, file, "changed the template api/*")

	for name, want := range map[string]bool{"api/listed": true, "api/unlisted": false} {
		if got := must(c.Semaphore(t.Context(), name)).Definition.ObserveOnly; got != want {
			t.Errorf("%s: got observe_only %t, want %t", name, got, want)
		}
	}
}
