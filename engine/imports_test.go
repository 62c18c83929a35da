package engine_test

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func TestNothingHereImportsDeployNotEvenATest(t *testing.T) {
	t.Parallel()
	testenv.DependOn(t, ".")
	out, err := testenv.Command("go", "list",
		"-f", "{{.ImportPath}} imports {{.Imports}} {{.TestImports}} {{.XTestImports}}", "./...").Output()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "permitd/deploy/") {
			t.Errorf("want no import from deploy, but %s", line)
		}
	}
}
