package job

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// startLeftovers runs a script, and returns it as the job of a command that has just succeeded. The script has the
// named pipes "pipe" and "feed". A process is a server unless it closes descriptor 3.
func startLeftovers(t *testing.T, dir, script string) *Job {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testenv.NoError(t, err)
	socket, err := listener.(*net.TCPListener).File()
	testenv.NoError(t, err)
	defer func() { _, _ = listener.Close(), socket.Close() }()
	cmd := exec.Command("sh", "-c", "mkfifo pipe feed; "+script)
	cmd.Dir = dir
	cmd.ExtraFiles = []*os.File{socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	testenv.NoError(t, cmd.Start())
	tree := processTree{command: cmd.Process.Pid, ownGroup: true, session: ownSession()}
	t.Cleanup(func() { _, _ = tree.signal(syscall.SIGKILL, false), cmd.Wait() })
	isStarting := func(p processInfo) bool { return !slices.Contains([]string{"sleep", "cat", "gzip", "sort"}, p.name) }
	for range 2 { // The first listing can miss a child that the shell has started just before its own exec.
		testenv.Await(t, "the script has started its programs", func() ([]processInfo, bool) {
			members := tree.members()
			return members, len(members) > 0 && !slices.ContainsFunc(members, isStarting)
		})
	}
	j := &Job{tree: tree, status: new(syscall.WaitStatus), stderr: io.Discard, exitedAt: time.Now()}
	j.tree.keepDaemons = true
	return j
}

// appendRows writes to a file or a named pipe. A pipe's reader has dealt with the first row once it takes the second.
func appendRows(t *testing.T, path string) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	testenv.NoError(t, err)
	defer func() { _ = file.Close() }()
	for range 2 {
		_, err = file.WriteString("row\n")
		testenv.NoError(t, err)
		testenv.Await(t, "the row was read", func() (string, bool) { return path, !hasData(path) })
	}
}

// The test writes the rows in place of a sleep, so that nothing depends on speed.
func TestLeftoversAreSparedForOutputButNotForLogs(t *testing.T) {
	const (
		grace  = 3 * time.Minute
		server = "sleep 1000 & exec 3>&-; "
		plain  = "exec 3>&-; "
		daemon = "setsid cat <>feed & "
		sleep  = "exec sleep 1000 "
	)
	for name, c := range map[string]struct {
		script, rowsTo string
		spared         bool
	}{
		"gzip holds the rows back":    {plain + "gzip <pipe >file & " + sleep + ">pipe", "pipe", true},
		"an earlier stage does":       {plain + "sort <pipe | gzip >file & " + sleep + ">pipe", "pipe", true},
		"a dump beside a server":      {server + sleep + ">file", "file", true},
		"a pipeline beside a server":  {server + "gzip <pipe >file & " + sleep + ">pipe", "pipe", true},
		"a dump with a silent daemon": {plain + "exec >file; " + daemon + sleep, "file", true},
		"a helper that gets pings":    {plain + "cat <pipe 2>file & " + sleep + ">pipe", "pipe", false},
		"a shared log of a server":    {"exec >file; " + server + sleep, "file", false},
		"a piped log of a server":     {"(" + plain + "cat <pipe | gzip >file &); " + sleep + ">pipe", "pipe", false},
		"a worker of a server":        {"sleep 1000 3>&- >file & " + sleep, "file", false},
		"a shared log of a daemon":    {plain + "exec >file; " + daemon + sleep, "feed", false},
		"a piped log of a daemon":     {plain + "cat <pipe >file & exec >pipe; " + daemon + sleep, "feed", false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			j := startLeftovers(t, dir, c.script)
			j.Advance(grace, grace)

			j.age(grace)
			appendRows(t, filepath.Join(dir, c.rowsTo))
			j.Advance(grace, grace)

			if spared := j.Killed() == nil; spared != c.spared || j.KilledAtWork() != nil {
				t.Errorf("got the killed %q and the killed at work %q, want spared to be %v",
					j.Killed(), j.KilledAtWork(), c.spared)
			}
		})
	}
}
