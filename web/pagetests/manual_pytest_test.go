package pagetests

import (
	"context"
	"os"
	"os/exec"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The cases are in testdata/test_fixtures.py. This test runs them with the permitd and the Python client of this tree.
func TestThePytestFixturesStartAServerOrSayWhyNot(t *testing.T) {
	t.Parallel()
	const pytest = "../../deploy/clients/.venv/bin/pytest"
	testenv.Need(t, pytest)
	ctx, cancel := context.WithTimeout(t.Context(), 5*testenv.Patience) // it starts many processes
	defer cancel()
	cmd := exec.CommandContext(ctx, pytest, "-q", "-p", "no:cacheprovider",
		"--basetemp", t.TempDir(), "../testdata/test_fixtures.py")
	cmd.Env = append(os.Environ(), "PATH="+build(t)+":"+os.Getenv("PATH"),
		"PYTHONPATH="+abs(t, "../../deploy/clients/python"),
		"PYTHONDONTWRITEBYTECODE=1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD=1")
	cmd.WaitDelay = testenv.Patience // for children that keep the output open
	if said, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("running %v: %v\n%s", cmd, err, said)
	}
}
