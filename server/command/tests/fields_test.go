package tests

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
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
)

// samples has two valid values for each field of a definition, as the server spells them. Neither is a default.
var samples = map[string][2]any{
	"limit": {3, 3}, "ttl": {"1m", "2m"}, "ttl_max": {"2h", "3h"}, "max_waiters": {7, 8},
	"min_hold": {"1s", "2s"}, "hold_max": {"4h", "5h"},
	"expires_in": {"6h", "7h"}, "share_by": {"tenant", "user"}, "share_max": {1, 2},
	"paused": {true, false}, "description": {"one", "two"},
	"observe_only": {false, true}, "backoff_max": {"3m", "4m"}, "priority_step": {"20s", "40s"},
	"share_overrides": {map[string]int{"acme": 2}, map[string]int{"acme": 3}},
	"slots":           {[]string{"a", "b", "c"}, []string{"a", "b", "d"}},
	"disabled_slots":  {[]string{"a"}, []string{"b"}},

	"rate": {"5/1m", "6/1m"}, "burst": {9, 10}, "counts": {"tokens", "bytes"}, "debt_max": {11, 12},
	"quota": {100, 200}, "per": {"day", "month"}, "zone": {"Asia/Tokyo", "Europe/Paris"},

	"name": {"p", "q"}, "config": {"bytes 1", "bytes 2"}, "on_fault": {"unavailable", "allow_requested"},
	"timeout":   {"100ms", "200ms"},
	"isolation": {"fresh", "pooled"},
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

// A new field of a definition fails this test until it has samples, and until every list of fields on its way knows it.
func TestEveryFieldOfADefinitionSurvivesEveryWay(t *testing.T) {
	t.Parallel()
	paths := fieldsOf(reflect.TypeFor[client.Definition]())
	for _, path := range fieldsOf(reflect.TypeFor[semaphore.Definition]()) {
		if last := path[len(path)-1]; last == "amount" || last == "window" {
			continue // The client writes these two as rate, or as quota and per.
		}
		if !slices.ContainsFunc(paths, func(p []string) bool { return slices.Equal(p, path) }) {
			t.Errorf("the client lacks the engine's field %q", path)
		}
	}

	dir := t.TempDir()
	leader, url := startServer(t, "--data", dir, "--listen", "127.0.0.1:0")
	wasm := policies.BuiltinModule("builtin:size")
	for _, policy := range []string{"p", "q", "r", "s"} {
		expectRun(t, 0, "", string(wasm), "policy", "put", policy, "-", "--url", url)
	}
	values := func(path []string) [2]any {
		last := path[len(path)-1]
		both, ok := samples[last]
		switch {
		case last == "version":
			return [2]any{versionOf(wasm), versionOf(wasm)[:8]}
		case path[0] == "shadow" && last == "name": // one that equals the policy is dropped
			return [2]any{"r", "s"}
		case !ok:
			t.Fatalf("add two samples for the field %q", path)
		}
		return both
	}
	var full map[string]any
	for _, path := range paths {
		if slices.Contains(path, "k") { // a budget is either a rate or a quota, so each map gets one of both
			kind := map[bool]string{true: "quota", false: "rate"}[slices.Contains([]string{"quota", "per", "zone"},
				path[len(path)-1])]
			path[len(path)-2] = path[0] + "-" + kind
		}
		full = setField(full, path, values(path)[0])
	}
	want := definitionFrom(t, full)

	connect := func(url string) *client.Client {
		c, err := client.New(client.Config{URL: url, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	expect := func(way string, c *client.Client, want client.Definition) {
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
	c := connect(url)
	put := func() {
		_, err := c.Put(t.Context(), "all", want, 0)
		_, unput := c.PutTemplate(t.Context(), "all/*", want, 0)
		if err := errors.Join(err, unput); err != nil {
			t.Fatal(err)
		}
		expect("PUT", c, want)
	}
	put()
	file := mustRun(t, "export", "--url", url)
	shown := showDefinitions(t, url)
	for _, path := range paths {
		field := strings.Join(path, ".")
		second := values(path)[1]
		// the first follows from the slots, and the second excludes them: see observe_test.go
		if field == "limit" || field == "observe_only" {
			continue
		}
		patch := setField(nil, path, second)
		changed := definitionFrom(t, setField(full, path, second))
		_, err := c.Patch(t.Context(), "all", patch)
		_, unpatched := c.PatchTemplate(t.Context(), "all/*", patch)
		expect(fmt.Sprintf("PATCH of %s (%v)", field, errors.Join(err, unpatched)), c, changed)
		dry := permitd(t, file, "import", "-", "--dry-run", "--url", url)
		if !strings.HasPrefix(dry.out, "would change all: "+field) {
			t.Errorf("a dry run misses %s: %+v", field, dry)
		}
		if now := showDefinitions(t, url); now[0] == shown[0] || now[1] == shown[1] {
			t.Errorf("permitd get or permitd template get does not show %s:\n%s", field, now)
		}
		put()
	}

	terminate(t, leader)
	expect("the next leader", connect(serve(t, "--data", dir)), want)
	other := serve(t, "--data", inMemory)
	expectRun(t, 0, "declared all", file, "import", "-", "--url", other)
	expect("export and import", connect(other), want)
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
