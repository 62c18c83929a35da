package clitests

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
)

// A definition passes many lists of its fields: in the client, the API, the store, export, import and get. This file
// finds all fields by reflection, and checks that none gets lost. A field is named by its path, such as policy.timeout.

// samples has two valid values for each field of a definition, as the server spells them. Neither is a default.
var samples = map[string][2]any{
	// These are the fields of the definition itself.
	"limit":           {3, 3},
	"ttl":             {"1m", "2m"},
	"ttl_max":         {"2h", "3h"},
	"max_waiters":     {7, 8},
	"min_hold":        {"1s", "2s"},
	"hold_max":        {"4h", "5h"},
	"expires_in":      {"6h", "7h"},
	"share_by":        {"tenant", "user"},
	"share_max":       {1, 2},
	"paused":          {true, false},
	"description":     {"one", "two"},
	"observe_only":    {false, true},
	"backoff_max":     {"3m", "4m"},
	"priority_step":   {"20s", "40s"},
	"share_overrides": {map[string]int{"acme": 2}, map[string]int{"acme": 3}},
	"slots":           {[]string{"a", "b", "c"}, []string{"a", "b", "d"}},
	"disabled_slots":  {[]string{"a"}, []string{"b"}},

	// These are the fields of a budget.
	"rate": {"5/1m", "6/1m"}, "burst": {9, 10}, "counts": {"tokens", "bytes"}, "debt_max": {11, 12},
	"quota": {100, 200}, "per": {"day", "month"}, "zone": {"Asia/Tokyo", "Europe/Paris"},

	// These are the fields of a policy or a shadow.
	"name": {"p", "q"}, "config": {"bytes 1", "bytes 2"}, "on_fault": {"unavailable", "allow_requested"},
	"timeout": {"100ms", "200ms"}, "isolation": {"fresh", "pooled"},
}

// fieldsOf returns the paths of all fields of a type, such as policy.timeout. A map of budgets has one entry, with the
// key k.
func fieldsOf(t reflect.Type, path ...string) (paths [][]string) {
	switch {
	case t.Kind() == reflect.Pointer:
		return fieldsOf(t.Elem(), path...)
	case t.Kind() == reflect.Map && t.Elem().Kind() != reflect.Int:
		return fieldsOf(t.Elem(), append(path, "k")...)
	case t.Kind() != reflect.Struct:
		return [][]string{slices.Clone(path)}
	}
	for f := range t.Fields() {
		switch name, _, _ := strings.Cut(f.Tag.Get("json"), ","); {
		case f.Tag.Get("yaml") == "-", name == "pause": // only in requests; who paused is told with the status
		case f.Anonymous, name == "limits":
			paths = append(paths, fieldsOf(f.Type, path...)...)
		default:
			paths = append(paths, fieldsOf(f.Type, append(path, name)...)...)
		}
	}
	return paths
}

// setField sets a value in nested JSON objects, and returns the outermost.
func setField(object map[string]any, path []string, value any) map[string]any {
	if len(path) > 1 {
		inner, _ := object[path[0]].(map[string]any)
		value = setField(inner, path[1:], value)
	}
	changed := map[string]any{}
	maps.Copy(changed, object)
	changed[path[0]] = value
	return changed
}

func definitionFrom(t *testing.T, object map[string]any) (d client.Definition) {
	t.Helper()
	text, err := json.Marshal(object)
	if err := errors.Join(err, json.Unmarshal(text, &d)); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestTheClientHasEveryFieldOfTheEnginesDefinition(t *testing.T) {
	t.Parallel()
	paths := fieldsOf(reflect.TypeFor[client.Definition]())
	for _, path := range fieldsOf(reflect.TypeFor[semaphore.Definition]()) {
		if last := path[len(path)-1]; last == "amount" || last == "window" {
			continue // The client writes these two as rate, or as quota and per.
		}
		if path[0] == "trial_of" {
			continue // The server sets this field, and tells it with the status.
		}
		if !slices.ContainsFunc(paths, func(p []string) bool { return slices.Equal(p, path) }) {
			t.Errorf("the client lacks the engine's field %q", path)
		}
	}
}

// samplesOf returns two valid values for a field.
func samplesOf(t *testing.T, path []string) [2]any {
	t.Helper()
	field := path[len(path)-1]
	both, ok := samples[field]
	switch {
	case field == "version":
		version := versionOf(policies.BuiltinModule("builtin:size"))
		return [2]any{version, version[:8]}
	case path[0] == "shadow" && field == "name": // A shadow that equals the policy would be dropped.
		return [2]any{"r", "s"}
	case !ok:
		t.Fatalf("add two samples for the field %q", path)
	}
	return both
}

// fullDefinition returns a definition in which every field has its first sample, and the paths of those fields.
func fullDefinition(t *testing.T) (full map[string]any, paths [][]string) {
	t.Helper()
	paths = fieldsOf(reflect.TypeFor[client.Definition]())
	for _, path := range paths {
		// A budget is either a rate or a quota, so each map of budgets gets one of each kind in place of k.
		if slices.Contains(path, "k") {
			kind := "rate"
			if field := path[len(path)-1]; field == "quota" || field == "per" || field == "zone" {
				kind = "quota"
			}
			path[len(path)-2] = path[0] + "-" + kind
		}
		full = setField(full, path, samplesOf(t, path)[0])
	}
	return full, paths
}

func newQuietClient(t *testing.T, url string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{URL: url, Log: slog.New(slog.DiscardHandler)})
	testenv.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// expectDefinitions ends the test unless the semaphore all and the template all/* both have the definition want.
func expectDefinitions(t *testing.T, way string, c *client.Client, want client.Definition) {
	t.Helper()
	s, err := c.Semaphore(t.Context(), "all")
	if err != nil {
		t.Fatalf("%s: reading the semaphore: %v", way, err)
	}
	template, err := c.Template(t.Context(), "all/*")
	if err != nil {
		t.Fatalf("%s: reading the template: %v", way, err)
	}
	got := []client.Definition{s.Definition, template.Definition}
	if diff := cmp.Diff([]client.Definition{want, want}, got); diff != "" {
		t.Fatalf("%s: the semaphore and the template (-want +got):\n%s", way, diff)
	}
}

// A new field of a definition fails this test until it has samples, and until every list of fields on its way knows it.
func TestEveryFieldOfADefinitionSurvivesEveryWay(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	leader, url := startServer(t, "--data", dir)
	wasm := policies.BuiltinModule("builtin:size")
	for _, policy := range []string{"p", "q", "r", "s"} {
		expectRun(t, 0, "", string(wasm), "policy", "put", policy, "-", "--url", url)
	}
	full, paths := fullDefinition(t)
	want := definitionFrom(t, full)
	c := newQuietClient(t, url)
	putFull := func() {
		_, err := c.Put(t.Context(), "all", want, 0)
		_, templateErr := c.PutTemplate(t.Context(), "all/*", want, 0)
		testenv.NoError(t, errors.Join(err, templateErr))
		expectDefinitions(t, "PUT", c, want)
	}
	putFull()
	file := mustRun(t, "export", "--url", url)
	shown := showDefinitions(t, url)

	// Each field in turn is patched to its second sample. The API, a dry run and get must all show the change.
	for _, path := range paths {
		field := strings.Join(path, ".")
		// The limit follows from the slots, and observe_only excludes slots. observe_test.go covers it.
		if field == "limit" || field == "observe_only" {
			continue
		}
		second := samplesOf(t, path)[1]
		patch := setField(nil, path, second)
		changed := definitionFrom(t, setField(full, path, second))
		_, err := c.Patch(t.Context(), "all", patch)
		_, templateErr := c.PatchTemplate(t.Context(), "all/*", patch)
		expectDefinitions(t, fmt.Sprintf("PATCH of %s (%v)", field, errors.Join(err, templateErr)), c, changed)
		dry := permitd(t, file, "import", "-", "--dry-run", "--url", url)
		if !strings.HasPrefix(dry.out, "would change all: "+field) {
			t.Errorf("a dry run: got %+v, want a change of %s", dry, field)
		}
		if now := showDefinitions(t, url); now[0] == shown[0] || now[1] == shown[1] {
			t.Errorf("permitd get or permitd template get does not show %s:\n%s", field, now)
		}
		putFull()
	}

	// The full definition survives a restart, and an import at another server.
	terminate(t, leader)
	restarted := serve(t, "--data", dir)
	expectDefinitions(t, "the next leader", newQuietClient(t, restarted), want)
	other := serve(t, "--data", inMemory)
	expectRun(t, 0, "declared all", file, "import", "-", "--url", other)
	expectDefinitions(t, "export and import", newQuietClient(t, other), want)
	expectImport(t, other, file, "", "--dry-run", "--exit-code")
}

// statusLines matches the lines of permitd get that can change although a field is not shown.
var statusLines = regexp.MustCompile(`(?m)^(free|paused_at|balance|share|changed) .*\n`)

// showDefinitions returns what permitd get and permitd template get print of the test's two definitions.
func showDefinitions(t *testing.T, url string) [2]string {
	t.Helper()
	return [2]string{
		statusLines.ReplaceAllString(mustRun(t, "get", "all", "--url", url), ""),
		statusLines.ReplaceAllString(mustRun(t, "template", "get", "all/*", "--url", url), ""),
	}
}
