package job

import (
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// The command leaves a server that looks like a reader. The test moves the command's end into the past.
func TestAReaderIsKilledAndNamedAfterFiveMinutes(t *testing.T) {
	t.Parallel()
	for _, status := range []syscall.WaitStatus{0, 3 << 8} {
		cmd := exec.Command("sleep", "1000")
		cmd.Stdin = strings.NewReader("secret")
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		testenv.NoError(t, cmd.Start())
		t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
		j := &Job{tree: processTree{command: cmd.Process.Pid, ownGroup: true}, status: &status, stderr: io.Discard}

		j.exitedAt = time.Now().Add(-time.Minute)
		if j.Advance(0, 0) || j.AwaitedReader() == "" || j.KilledReaders() != nil {
			t.Errorf("status %d: after a minute, got the awaited reader %q and the killed readers %q, want to wait",
				status, j.AwaitedReader(), j.KilledReaders())
		}

		j.exitedAt = time.Now().Add(-5 * time.Minute)
		testenv.Await(t, "the job is over", func() ([]string, bool) { return j.KilledReaders(), j.Advance(0, 0) })
		if got := j.KilledReaders(); len(got) != 1 {
			t.Errorf("status %d: got the killed readers %q, want sleep", status, got)
		}
	}
}
