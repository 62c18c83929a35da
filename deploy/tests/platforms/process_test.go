package platforms

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// process runs until it is killed or its test ends.
type process struct {
	t       *testing.T
	cmd     *exec.Cmd
	logFile string
}

// start starts a command. Its output is shown if the test fails.
func start(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	p := &process{t: t, cmd: cmd, logFile: filepath.Join(t.TempDir(), "log")}
	file, err := os.Create(p.logFile)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	cmd.Stdout, cmd.Stderr = file, file
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.kill()
		if t.Failed() {
			t.Logf("%s\n%s", cmd, p.log())
		}
	})
	return p
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may have ended
	_ = p.cmd.Wait()         // which reports the kill
}

// await waits until the output matches a pattern, and returns its first group.
func (p *process) await(pattern string) string {
	p.t.Helper()
	return testenv.Await(p.t, "the output matches "+pattern, func() ([]string, bool) {
		found := regexp.MustCompile(pattern).FindStringSubmatch(p.log())
		return found, found != nil
	})[1]
}

// log returns the last 8 KiB of the output.
func (p *process) log() string {
	text, err := os.ReadFile(p.logFile)
	if err != nil {
		p.t.Error(err)
	}
	return string(text[max(0, len(text)-8<<10):])
}
