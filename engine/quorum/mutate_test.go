//go:build mutate

package quorum_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// rule is a line with a condition that a comment calls a rule of the protocol.
var rule = regexp.MustCompile(`(?m)^(\s*)(if|case) (.+?)( \{|:) // rule: (.+)$`)

// TestMutants takes each rule out of the source, and sees a test fail.
func TestMutants(t *testing.T) {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	rules := 0
	for _, file := range files {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, at := range rule.FindAllSubmatchIndex(source, -1) {
			rules++
			part := func(i int) string { return string(source[at[2*i]:at[2*i+1]]) }
			mutant := string(source[:at[0]]) + part(1) + part(2) + " false && (" + part(3) + ")" + part(4) + string(source[at[1]:])
			t.Run(part(5), func(t *testing.T) {
				output, err := test(t, file, mutant)
				if err == nil {
					t.Fatalf("%s: no test needs this rule", file)
				}
				failed := regexp.MustCompile(`(?m)^--- FAIL: \w+`).FindAllString(output, -1)
				if len(failed) == 0 {
					t.Fatalf("%s: %s", file, output)
				}
				t.Log(strings.Join(failed, "\n"))
			})
		}
	}
	if rules < 15 {
		t.Errorf("only %d rules found in the source", rules)
	}
}

// test runs the tests with another text of a file. The simulation is left out: each rule has a schedule of its own.
func test(t *testing.T, file, text string) (output string, err error) {
	t.Helper()
	path, err := filepath.Abs(file)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	overlay, err := json.Marshal(map[string]any{"Replace": map[string]string{path: filepath.Join(dir, file)}})
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{file: text, "overlay.json": string(overlay)} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	out, err := testenv.Command("go", "test", "-vet=off", "-failfast", "-timeout=1m", "-skip=Simulation",
		"-overlay="+filepath.Join(dir, "overlay.json"), "./...").CombinedOutput()
	return string(out), err
}
