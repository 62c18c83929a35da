package clitests

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// In a container, neither the user nor the working directory is obvious. Nobody may use the directory "closed".
func TestADeniedFileIsReportedWithTheUserAndItsWholePath(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "setpriv")
	dir := t.TempDir()
	testenv.NoError(t, os.Mkdir(filepath.Join(dir, "closed"), 0))
	url := serve(t, "--data", inMemory)
	for _, args := range []string{
		"serve --listen 127.0.0.1:0 --data closed/x",
		"serve --listen 127.0.0.1:0 --tokens closed/x",
		"serve --listen 127.0.0.1:0 --tls-cert /dev/null --tls-key closed/x",
		"serve --listen 127.0.0.1:0 --redis-ca closed/x --redis rediss://" + testenv.Address(t),
		"restore closed/x",
		"restore --wait 0s --data closed/x",
		"backup closed/x --url " + url,
		"ls --token-file closed/x --url " + url,
	} {
		cmd := newProcess(t, strings.Fields(args)...)
		cmd.Dir = dir
		if os.Geteuid() == 0 {
			unprivileged := exec.Command("setpriv", "--inh-caps", "-all", "--bounding-set", "-all")
			cmd.Path = unprivileged.Path
			cmd.Args = append(unprivileged.Args, cmd.Args...)
		}

		out, err := cmd.CombinedOutput()

		want := fmt.Sprintf("permission denied; permitd runs as uid %d, which needs access to %s/closed/x",
			os.Geteuid(), dir)
		if cmd.ProcessState.ExitCode() != cli.ExitConfiguration || !strings.Contains(string(out), want) {
			t.Errorf("%s: got %v and %q, want the exit code 78 and %q", args, err, out, want)
		}
	}
}
