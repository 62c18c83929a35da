package declare

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
)

// readOnlyClient returns a client whose writes get 403, like those of a token with only the scope read.
func readOnlyClient(t *testing.T, serverURL string) *client.Client {
	mux := http.NewServeMux()
	mux.Handle("GET /", httputil.NewSingleHostReverseProxy(must(url.Parse(serverURL))))
	mux.HandleFunc("PUT /", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) })
	gateway := httptest.NewServer(mux)
	t.Cleanup(gateway.Close)
	c := must(client.New(client.Config{URL: gateway.URL}))
	t.Cleanup(c.Close)
	return c
}

// expectVerdict has a file judged by both local checks and by an empty server. Each module that the file names is a
// copy of builtin:hours, except for the manual's two versions of gold.
func expectVerdict(t *testing.T, text string, wantValid bool) {
	t.Helper()
	server := permitdtest.Start(t)
	host := must(policies.New(policies.Config{Engine: policies.Interpreter}))
	defer func() { _ = host.Close() }()
	readModule := func(path string) ([]byte, error) {
		if strings.HasPrefix(path, "gold") {
			example := map[string]string{"gold.wasm": "gold.wasm", "gold-next.wasm": "starter.wasm"}[path]
			return os.ReadFile("../../../../policies/guests/c/" + example)
		}
		return policies.BuiltinModule("builtin:hours"), nil
	}
	file := must(Read([]byte(text), readModule, nil))
	if len(file.Policies) > 0 {
		testenv.Extended(t) // The dry run compiles each module in a child process.
	}
	importWith := func(c *client.Client, dryRun bool) error {
		im := Importer{DryRun: dryRun, Report: func(string) {}, Warn: func(string) {}}
		return im.Import(t.Context(), c, file)
	}

	verdicts := map[string]error{
		"the check of a first start":   file.Validate(t.Context(), host),
		"a dry run that may only read": importWith(readOnlyClient(t, server.URL), true),
		"the server":                   importWith(server.Client, false),
	}

	for judge, err := range verdicts {
		if (err == nil) != wantValid {
			t.Errorf("%s: got the error %v, want valid = %v for\n%s", judge, err, wantValid, text)
		}
	}
}

func TestLocalChecksAgreeWithTheServerOnBindings(t *testing.T) {
	t.Parallel()
	const (
		plain     = "config: open 1-5 08:00-18:00"
		shorthand = "config: open Mon-Fri 08:00-18:00"
	)
	pin := "version: " + versionOf(policies.BuiltinModule("builtin:hours")) + ", "
	for _, c := range []struct {
		name    string
		binding string // This is YAML: the name of the policy, and then the binding's other fields.
		module  string // The file also declares a policy of this name, if there is one.
		valid   bool
	}{
		{"names of days", "builtin:hours, " + shorthand, "", true},
		{"a percent sign", `builtin:shares, config: "attribute tenant\n* 5%"`, "", true},
		{"a trailing comment", `builtin:weights, config: "attribute tier\n* 2 # others"`, "", true},
		{"an unknown day", "builtin:hours, config: open Someday 08:00-18:00", "", false},
		{"too long a timeout", "builtin:hours, timeout: 1h, " + plain, "", false},
		{"a pinned built-in policy", "builtin:hours, " + pin + plain, "", false},
		{"a misspelt built-in policy", "builtin:hour, " + plain, "", false},
		{"a module with such a name", "builtin:hour, " + plain, "builtin:hour", true},
		{"a module that replaces a built-in policy", "builtin:size, " + plain, "builtin:size", false},
		{"a module with an invalid name", "builtin:hours, " + plain, "a\tb", false},
		{"shorthand for a copy", "own, " + shorthand, "own", false},
		{"a pinned module", "own, " + pin + plain, "own", true},
		{"a pinned module that refuses", "own, " + pin + shorthand, "own", false},
	} {
		t.Run(c.name, func(t *testing.T) {
			modules := ""
			if c.module != "" {
				modules = fmt.Sprintf("policies: {%q: {file: own.wasm}}\n", c.module)
			}
			expectVerdict(t, modules+"semaphores: {a: {limit: 1, policy: {name: "+c.binding+"}}}", c.valid)
			expectVerdict(t, modules+"templates: {a/*: {limit: 1, shadow: {name: "+c.binding+"}}}", c.valid)
		})
	}
}

func TestLocalChecksAgreeWithTheServerOnTheManual(t *testing.T) {
	t.Parallel()
	definitions := regexp.MustCompile("```yaml.*\n((?:#.*\n)*(?:semaphores|templates|policies):[^`]*)```")
	builtinConfig := regexp.MustCompile("(?m)^`(builtin:\\w+)`(?:.+\n)+\n```.*\\.txt\n([^`]*)```")
	pages := must(filepath.Glob("../../../../web/docs/*.md"))
	pages = append(pages, must(filepath.Glob("../../../../web/testdata/transcripts/*.md"))...)
	var files, configs int
	for _, page := range pages {
		text := string(must(os.ReadFile(page)))
		for _, match := range definitions.FindAllStringSubmatch(text, -1) {
			t.Run(filepath.Base(page), func(t *testing.T) { expectVerdict(t, match[1], true) })
			files++
		}
		for _, match := range builtinConfig.FindAllStringSubmatch(text, -1) {
			const file = "semaphores: {a: {limit: 1, policy: {name: %q, config: %q}}}"
			expectVerdict(t, fmt.Sprintf(file, match[1], match[2]), true)
			configs++
		}
	}
	if files < 10 || configs < 3 {
		t.Errorf("found %d files and %d configurations in the manual, want at least 10 and 3", files, configs)
	}
}
