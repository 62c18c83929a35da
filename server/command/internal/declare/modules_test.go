package declare

import (
	"fmt"
	"io/fs"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// fileWithModules reads a file in which 1.wasm, 2.wasm and 3.wasm are those of numberedModule, and empty.wasm is no
// module. V1, V2 and V3 stand for their versions.
func fileWithModules(text string) *File {
	files := map[string][]byte{"empty.wasm": {}}
	for n := int64(1); n <= 3; n++ {
		files[fmt.Sprint(n, ".wasm")] = numberedModule(n, false /* strict */)
	}
	return must(Read([]byte(withVersions(text)), func(path string) ([]byte, error) {
		if wasm, ok := files[path]; ok {
			return wasm, nil
		}
		return nil, fs.ErrNotExist
	}, nil))
}

func withVersions(text string) string {
	for n := int64(1); n <= 3; n++ {
		text = strings.ReplaceAll(text, fmt.Sprint("V", n), versionOf(numberedModule(n, false /* strict */))[:12])
	}
	return text
}

// The files are the commits of one trial. Each must also work on a new server, and leave the same weight there.
func TestAnInactiveVersionIsTriedAndEnforcedFromFilesAlone(t *testing.T) {
	t.Parallel()
	const file = `policies: {p: {%s}}
semaphores: {db: {limit: 99, policy: {name: p, config: "0", timeout: 500ms}, shadow: %s}}`
	c := permitdtest.Start(t).Client
	for _, commit := range []struct {
		modules, shadow, changes string
		weight                   int
	}{
		{"file: 1.wasm", "null", "uploaded the policy p\ndeclared db\n", 10},
		{"file: 1.wasm, inactive: [1.wasm]", "{name: p, version: V1}", "changed db\n", 10},
		{
			"file: 1.wasm, inactive: [2.wasm, 2.wasm]", "{name: p, version: V2}",
			"uploaded version V2 of the policy p\nchanged db\n", 10,
		},
		{"file: 2.wasm", "null", "uploaded the policy p\nchanged db\n", 20},
	} {
		text := fmt.Sprintf(file, commit.modules, commit.shadow)
		fresh := permitdtest.Start(t).Client

		got := runImport(t, c, Importer{}, fileWithModules(text))
		onFresh := runImport(t, fresh, Importer{}, fileWithModules(text))

		if want := (importResult{changes: withVersions(commit.changes)}); got != want {
			t.Errorf("%s: got %+v, want %+v", commit.modules, got, want)
		}
		if onFresh.err != "" || onFresh.warnings != "" {
			t.Errorf("%s: got %+v on a new server, want no error and no warning", commit.modules, onFresh)
		}
		for _, server := range []*client.Client{c, fresh} {
			if weight := weightOf(t, server, "db"); weight != commit.weight {
				t.Errorf("%s: got the weight %d, want %d", commit.modules, weight, commit.weight)
			}
			if again := runImport(t, server, Importer{DryRun: true}, fileWithModules(text)); again != (importResult{}) {
				t.Errorf("%s: got %+v from a dry run afterwards, want nothing", commit.modules, again)
			}
		}
	}
}

func TestAnUnusableInactiveVersionStopsAnImportAndAFirstStart(t *testing.T) {
	t.Parallel()
	const text = "policies: {p: {file: 1.wasm, inactive: [empty.wasm]}}"
	host := must(policies.New(policies.Config{Engine: policies.Interpreter}))
	defer func() { _ = host.Close() }()

	got := runImport(t, permitdtest.Start(t).Client, Importer{}, fileWithModules(text))

	if want := "line 1: p: the inactive version e3b0c44298fc: "; got.changes != "" || !strings.HasPrefix(got.err, want) {
		t.Errorf("got %+v, want no change and the error %q", got, want)
	}
	if err := fileWithModules(text).Validate(t.Context(), host); err == nil {
		t.Error("got no error from Validate, want the unusable module")
	}
}

// Somebody replaces 1.wasm with 2.wasm, and forgets the pins. The server still has the old version.
func TestAPinThatOnlyTheServerCanServeGetsAWarning(t *testing.T) {
	t.Parallel()
	const file = `policies: {p: {file: %s}}
semaphores:
  db: {limit: 99, policy: {name: p, version: V1, config: "0", timeout: 500ms}}
  follows: {limit: 99, policy: {name: p}}
templates:
  ci/*:
    limit: 99
    policy:
      - {name: builtin:size, config: bytes 1}
      - {name: p, version: V1}
    shadow: {name: p, version: V1, config: other}`
	const warning = "line %d: %s: the %s is pinned to version V1 of p, which only the server has, " +
		"so a new server would refuse the file, whose versions are [V2]\n"
	want := withVersions(fmt.Sprintf(warning, 3, "db", "policy") +
		fmt.Sprintf(warning, 10, "ci/*", "policy") + fmt.Sprintf(warning, 11, "ci/*", "shadow"))
	c := permitdtest.Start(t).Client
	importWith := func(c *client.Client, im Importer, modules string) importResult {
		return runImport(t, c, im, fileWithModules(fmt.Sprintf(file, modules)))
	}
	if got := importWith(c, Importer{}, "1.wasm"); got.warnings != "" || got.err != "" {
		t.Fatalf("got %+v for pins of the file's own module, want no warning", got)
	}

	for _, im := range []Importer{{DryRun: true}, {}, {}} {
		if got := importWith(c, im, "2.wasm"); got.warnings != want || got.err != "" {
			t.Errorf("got %+v, want the warnings\n%s", got, want)
		}
	}

	if weight := weightOf(t, c, "db"); weight != 10 {
		t.Errorf("got the weight %d, want 10 from the pinned version", weight)
	}
	if got := importWith(permitdtest.Start(t).Client, Importer{}, "2.wasm"); got.err == "" {
		t.Errorf("got %+v on a new server, want the refusal that the warning predicts", got)
	}
	if got := importWith(c, Importer{}, "2.wasm, inactive: [1.wasm]"); got != (importResult{}) {
		t.Errorf("got %+v with the old module as inactive, want nothing", got)
	}
}

// A dry run that may only read downloads a module each time that it compiles one.
func TestBindingsThatAlternateBetweenModulesCompileEachOnce(t *testing.T) {
	t.Parallel()
	s := permitdtest.Start(t)
	runImport(t, s.Client, Importer{}, fileWithModules("policies: {p: {file: 1.wasm}, q: {file: 2.wasm}}"))
	var downloads atomic.Int64
	readOnly := clientThrough(t, s, func(r *http.Request) (*http.Response, error) {
		if r.Method == http.MethodPut {
			return &http.Response{StatusCode: http.StatusForbidden, Body: http.NoBody, Request: r}, nil
		}
		if r.Header.Get("Accept") == "application/wasm" {
			downloads.Add(1)
		}
		return http.DefaultTransport.RoundTrip(r)
	})
	var text strings.Builder
	text.WriteString("semaphores:\n")
	for i := range 24 {
		fmt.Fprintf(&text, "  db%d: {limit: 1, policy: [{name: p, config: '%[1]d'}, {name: q, config: '%[1]d'}]}\n", i)
	}

	got := runImport(t, readOnly, Importer{DryRun: true}, fileOf(text.String()))

	if got.err != "" || downloads.Load() != 2 {
		t.Errorf("got %d downloads and the error %q, want 2 and none", downloads.Load(), got.err)
	}
}
