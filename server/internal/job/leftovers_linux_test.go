package job

import (
	"io"
	"net"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// A leftoverCase describes what a leftover sleep has open, and thereby what it looks like.
type leftoverCase struct {
	// input is the state of the pipe on its standard input: "unread", "read", or "" for no pipe.
	input string
	// socket is the network and the address on which it listens.
	socket [2]string
	// file is how it has a file open: "growing", "idle", "read-only" although it grows, or "shared" with run.
	// A file that is "appended by others" is open in append mode, and grows through another descriptor.
	file   string
	status syscall.WaitStatus
	want   fate
}

// start returns the job of a command that has just ended, and a function that makes the leftover's file grow.
func (c leftoverCase) start(t *testing.T) (_ *Job, grow func()) {
	cmd := exec.Command("sleep", "1000")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if c.input != "" {
		input, writer, err := os.Pipe()
		testenv.NoError(t, err)
		defer func() { _, _ = input.Close(), writer.Close() }()
		if c.input == "unread" {
			_, err = writer.WriteString("secret")
			testenv.NoError(t, err)
		}
		cmd.Stdin = input
	}
	if c.socket[0] != "" {
		listener, err := net.Listen(c.socket[0], c.socket[1])
		testenv.NoError(t, err)
		socket, err := listener.(interface{ File() (*os.File, error) }).File()
		testenv.NoError(t, err)
		defer func() { _, _ = listener.Close(), socket.Close() }()
		cmd.ExtraFiles = append(cmd.ExtraFiles, socket)
	}
	path, text := testenv.TempFile(t, "first line\n"), "first line\n"
	if c.file != "" {
		mode := os.O_WRONLY
		switch c.file {
		case "read-only":
			mode = os.O_RDONLY
		case "appended by others":
			mode |= os.O_APPEND
		}
		file, err := os.OpenFile(path, mode, 0)
		testenv.NoError(t, err)
		t.Cleanup(func() { _ = file.Close() })
		if c.file != "shared" {
			defer func() { _ = file.Close() }()
		}
		cmd.ExtraFiles = append(cmd.ExtraFiles, file)
	}
	testenv.NoError(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	tree := processTree{command: cmd.Process.Pid, ownGroup: true}
	return &Job{tree: tree, status: &c.status, stderr: io.Discard, exitedAt: time.Now()}, func() {
		if c.file != "idle" {
			text += "next line\n"
			testenv.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		}
	}
}

// age moves all that the job has seen into the past.
func (j *Job) age(d time.Duration) {
	j.exitedAt = j.exitedAt.Add(-d)
	j.files.grewAt = j.files.grewAt.Add(-d)
	for pid, r := range j.readers {
		if !r.drainedAt.IsZero() {
			j.readers[pid] = reader{r.processInfo, r.drainedAt.Add(-d)}
		}
	}
}

// An idle leftover must be killed after its grace. One that works must get five minutes, and its kill is then a loss.
// The cases are not parallel, because another case's fork would keep the pipes open for a moment.
func TestALeftoverIsAwaitedOnlyWhileItProducesOutput(t *testing.T) {
	const grace, failure = 3 * time.Minute, 3 << 8
	tcp, unix := [2]string{"tcp", "127.0.0.1:0"}, [2]string{"unix", ""} // Linux chooses an abstract name.
	for name, c := range map[string]leftoverCase{
		"a watchdog":                    {want: killIdle},
		"a watchdog after a failure":    {status: failure, want: killIdle},
		"a worker after its last line":  {file: "idle", want: killIdle},
		"a follower of a log":           {file: "read-only", want: killIdle},
		"a helper with run's log":       {file: "shared", want: killIdle},
		"a helper with a shared log":    {file: "appended by others", want: killIdle},
		"a dump":                        {file: "growing", want: killWorking},
		"a dump after a failure":        {file: "growing", status: failure, want: killIdle},
		"a dump through ssh":            {file: "growing", socket: unix, want: killWorking},
		"a server with a log":           {file: "growing", socket: tcp, want: killIdle},
		"a reader":                      {input: "unread", want: killWorking},
		"a reader after a failure":      {input: "unread", status: failure, want: killWorking},
		"an idle reader":                {input: "read", want: killWorking},
		"ssh under ControlMaster":       {input: "read", socket: unix, want: killWorking},
		"a reader with a port":          {input: "unread", socket: tcp, want: killWorking},
		"a mock server":                 {input: "read", socket: tcp, file: "growing", want: killIdle},
		"a mock server after a failure": {input: "read", socket: tcp, status: failure, want: killIdle},
	} {
		t.Run(name, func(t *testing.T) {
			j, grow := c.start(t)
			j.Advance(grace, grace)

			j.age(grace)
			grow()
			j.Advance(grace, grace)

			if c.want == killWorking {
				if j.AwaitedWork() == "" || j.Killed() != nil || j.KilledAtWork() != nil {
					t.Fatalf("after the grace, got the awaited %q, the killed %q and the killed at work %q, want to wait",
						j.AwaitedWork(), j.Killed(), j.KilledAtWork())
				}
				j.age(workTime - grace)
				grow()
				j.Advance(grace, grace)
			}
			if got := map[fate][]string{killIdle: j.Killed(), killWorking: j.KilledAtWork()}; len(got[c.want]) != 1 {
				t.Fatalf("got the killed processes %v by their fates, want sleep with the fate %d", got, c.want)
			}
			testenv.Await(t, "the job is over", func() ([]processInfo, bool) {
				return j.tree.members(), j.Advance(grace, grace)
			})
			if named := len(j.Killed()) + len(j.KilledAtWork()); named != 1 {
				t.Errorf("got the killed %q and the killed at work %q, want one name", j.Killed(), j.KilledAtWork())
			}
		})
	}
}
