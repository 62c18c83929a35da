package clitests

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/openapi"
	"github.com/permitd/permitd/server/command/internal/declare"
)

// Editors check files of definitions against a JSON Schema. It must accept the same files as permitd import.

func compileImportSchema(t *testing.T) *jsonschema.Schema {
	t.Helper()
	document, err := jsonschema.UnmarshalJSON(bytes.NewReader(openapi.Import))
	if err != nil {
		t.Fatal(err)
	}
	compiler := jsonschema.NewCompiler()
	if err := compiler.AddResource("import.json", document); err != nil {
		t.Fatal(err)
	}
	return compiler.MustCompile("import.json")
}

// validateWithSchema reads a file as an editor does, where the looks of a value decide its type.
func validateWithSchema(t *testing.T, schema *jsonschema.Schema, file string) error {
	t.Helper()
	var value any
	// Keys are text in JSON, so the one numeric key of the test files is quoted.
	if err := yaml.Unmarshal([]byte(strings.ReplaceAll(file, "{010:", "{'010':")), &value); err != nil {
		t.Fatal(err)
	}
	return schema.Validate(value)
}

// Each file has the unknown field x at another level. The error lists the fields that are known there.
func TestTheSchemaHasTheFieldsThatImportKnows(t *testing.T) {
	t.Parallel()
	type object struct{ Properties map[string]any }
	var schema struct {
		object
		Defs map[string]object `json:"$defs"`
	}
	if err := json.Unmarshal(openapi.Import, &schema); err != nil {
		t.Fatal(err)
	}
	for file, of := range map[string]object{
		"x: 1":                                    schema.object,
		"semaphores: {a: {x: 1}}":                 schema.Defs["definition"],
		"semaphores: {a: {policy: {x: 1}}}":       schema.Defs["binding"],
		"semaphores: {a: {budgets: {b: {x: 1}}}}": schema.Defs["budget"],
		"policies: {p: {x: 1}}":                   schema.Defs["module"],
	} {
		known := "(known: " + strings.Join(slices.Sorted(maps.Keys(of.Properties)), ", ") + ")"
		if _, err := declare.Read([]byte(file), os.ReadFile, nil); err == nil || !strings.Contains(err.Error(), known) {
			t.Errorf("got %v, want an error that lists the schema's fields %s", err, known)
		}
	}
}

// definitionsInManual returns the files of definitions that the manual and the README show.
func definitionsInManual(t *testing.T) (files []string) {
	t.Helper()
	yamlBlock := regexp.MustCompile("(?s)```yaml[^\n]*\n((?:#[^\n]*\n)*(?:semaphores|templates):.*?)```")
	pages, _ := filepath.Glob("../../../web/docs/*.md")
	for _, page := range append(pages, "../../../README.md") {
		for _, block := range yamlBlock.FindAllStringSubmatch(readFile(t, page), -1) {
			files = append(files, block[1])
		}
	}
	if len(files) < 4 {
		t.Errorf("got %d files from the manual, want at least 4", len(files))
	}
	return files
}

// Each entry of these lists has the fields of one semaphore.
var (
	validFields = []string{
		`limit: 010`, `limit: 2_000`, `limit: "2e3"`, `limit: 5.0`,
		`slots: [1, no]`,
		`limit: 1, ttl: 5 min`, `limit: 1, ttl: PT2S`, `limit: 1, ttl: ""`,
		`limit: 1, hold_max: 0`,
		`limit: 1, policy: null`, `limit: 1, policy: {name: gold}`,
		`limit: 1, description: 5`,
		`limit: 1, disabled_slots: `,
		`budgets: {b: {quota: 1.5M, per: hour}}`,
	}
	invalidFields = []string{
		``, `limt: 1`,
		`limit: 2.5`, `limit: -1`, `limit: 1000001`, `limit: many`, `limit: 1k`, `limit: "1,000"`,
		`limit: 1, ttl: 30`, `limit: 1, ttl: "30"`, `limit: 1, ttl: 0`,
		`limit: 1, hold_max: 5`,
		`slots: a`,
		`limit: 1, policy: gold`, `limit: 1, policy: {config: x}`, `limit: 1, policy: {name: gold, on_fault: allow}`,
		`limit: 1, description: [a]`,
		`budgets: {b: 5/s}`, `budgets: {b: {rate: 5}}`,
		`budgets: {b: {quota: 1}}`, `budgets: {b: {quota: 1, per: week}}`,
		`limit: 1, share_by: t, share_overrides: {a: 0}`,
	}
)

func TestTheSchemaAndImportAgree(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	schema := compileImportSchema(t)
	url := serve(t, "--data", inMemory)
	mustRun(t, "policy", "put", "gold", "../../../policies/guests/c/gold.wasm", "--url", url)
	expectRun(t, 0, "", everyField, "import", "-", "--url", url)
	exported := mustRun(t, "export", "--url", url)
	valid := map[string]bool{
		"":                    true,
		"semaphores:":         true,
		everyField:            true,
		exported:              true,
		"x-usual: {limit: 1}": true,
		"policies: {gold: {file: ../../../policies/guests/c/gold.wasm}}": true,

		"semaphore: {}":                 false,
		"policies: {p: {}}":             false,
		"policies: {p: {file: p.yaml}}": false,

		"policies: {gold: {file: " + guests + "c/gold.wasm, inactive: [" + guests + "c/starter.wasm]}}": true,
		"policies: {gold: {file: " + guests + "c/gold.wasm, inactive: " + guests + "c/starter.wasm}}":   false,
		"policies: {gold: {file: " + guests + "c/gold.wasm, inactive: [p.yaml]}}":                       false,
	}
	for _, file := range definitionsInManual(t) {
		valid[file] = true
	}
	for _, fields := range validFields {
		valid["semaphores: {a: {"+fields+"}}"] = true
	}
	for _, fields := range invalidFields {
		valid["semaphores: {a: {"+fields+"}}"] = false
	}

	for file, want := range valid {
		r := permitd(t, file, "import", "-", "--dry-run", "--lower", "--url", url)
		err := validateWithSchema(t, schema, file)
		if (r.code == 0) != want || (err == nil) != want {
			t.Errorf("%.200s: want valid: %t, got from\nimport: %s\nschema: %v", file, want, r.stderr, err)
		}
	}
}
