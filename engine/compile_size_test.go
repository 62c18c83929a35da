package engine_test

import (
	"os"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// If a field or a method leads from Engine to the state's generic B-trees, every package that uses an Engine compiles
// them again. The comment of leaderOf explains that. The package in testdata then grows from 0.1 MB to over 3 MB.
func TestAUserOfTheEngineCompilesNoBTree(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	testenv.DependOn(t, ".")
	const bytesMax = 1 << 20
	list := testenv.Command("go", "list", "-export", "-f", "{{.Export}}", "./testdata/user")
	list.Stderr = t.Output()
	path, err := list.Output()
	testenv.NoError(t, err)

	compiled, err := os.Stat(strings.TrimSpace(string(path)))
	testenv.NoError(t, err)

	if compiled.Size() > bytesMax {
		t.Errorf("a user of Engine compiles to %d bytes, want at most %d: look for a new field or method that names "+
			"a leader, a request or a semaphore, and see leaderOf", compiled.Size(), bytesMax)
	}
}
