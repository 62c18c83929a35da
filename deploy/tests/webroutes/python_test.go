package webroutes

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The cases use the fixtures of permitd.testing, which start the permitd on the PATH.
func TestThePythonLimitersFitTheirFrameworks(t *testing.T) {
	t.Parallel()
	testenv.Need(t, tools+"pytest")
	bin := t.TempDir()
	testenv.NoError(t, os.Symlink(permitdProgram, filepath.Join(bin, "permitd")))

	pytest := testenv.Command(tools+"pytest", "-p", "permitd.testing", "-p", "no:cacheprovider", "testdata/python")
	pytest.Env = append(environment(), "PATH="+bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	if output, err := pytest.CombinedOutput(); err != nil {
		t.Errorf("pytest: %v\n%s", err, output)
	}
}
