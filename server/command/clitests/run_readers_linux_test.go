package clitests

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// These tests cover the processes that a job leaves behind with its output. The scripts and their files are explained
// in run_linux_test.go.

// slowReader starts a reader with 1,000 lines in its pipe, which it copies to "out" once the test has written "finish".
// It also leaves the process other.pid, whose end shows that run has dealt with the job's leftovers.
const slowReader = `sleep 1000 & echo $! > other.new
(seq 1000 | { echo > reading; until [ -e finish ] || [ ! -e worker ]; do sleep 0.1; done; cat | cat > out; } &)
until [ -e reading ]; do sleep 0.05; done; mv other.new other.pid
`

func (j testJob) expectExit(want int) {
	j.t.Helper()
	if status := awaitEnd(j.t, j.Cmd); status.ExitStatus() != want {
		j.t.Errorf("run ended with %v, want exit status %d", j.ProcessState, want)
	}
}

func (j testJob) expectLines(name string, want int) {
	j.t.Helper()
	text, _ := os.ReadFile(filepath.Join(j.Dir, name)) // A missing file has no lines.
	if got := strings.Count(string(text), "\n"); got != want {
		j.t.Errorf("%s has %d lines, want %d", name, got, want)
	}
}

func TestAReaderGetsAllOutputUnderThePermit(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const untilStopped = `trap 'exit 5' TERM; echo > ready; while [ -e worker ]; do sleep 0.1; done`
	for name, c := range map[string]struct {
		script, grace string
		onTerminal    bool
		code          int
	}{
		"success":  {script: "exit 0", grace: "0"},
		"failure":  {script: "exit 3", grace: "0", code: 3},
		"terminal": {script: "exit 3", grace: "0", code: 3, onTerminal: true},
		"stop":     {script: untilStopped, grace: "3m", code: 5},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			j := newTestJob(t, url, "--ttl", "10m", "--stop-grace", c.grace, "-c", slowReader+c.script)
			j.start(c.onTerminal)
			other := j.awaitFile("other.pid")
			if c.script == untilStopped {
				j.awaitFile("ready")
				j.must(j.Process.Signal(syscall.SIGTERM))
			}
			awaitGone(t, other)
			if isFree(t, url, t.Name()) {
				t.Error("the permit is free while the reader has work")
			}

			j.writeFile("finish", "")

			j.expectExit(c.code)
			j.expectLines("out", 1000)
			j.expectNothingLeft(url)
		})
	}
}

// cat has opened the named pipe by itself, and cannot write all of it before the test has written "finish".
func TestAProcessThatOpensANamedPipeIsAReader(t *testing.T) {
	t.Parallel()
	const script = `sleep 1000 & echo $! > other.pid
mkfifo pipe
cat pipe | { until [ -e finish ] || [ ! -e worker ]; do sleep 0.1; done; cat > out; } &
seq 20000 > pipe`
	url := serve(t, "--data", inMemory)
	j := newTestJob(t, url, "--stop-grace", "0", "-c", script)
	j.start(false)
	awaitGone(t, j.awaitFile("other.pid"))

	j.writeFile("finish", "")

	j.expectExit(0)
	j.expectLines("out", 20000)
	j.expectNothingLeft(url)
}

// A loop such as `while read item <&3; do permitd run ...; done 3< pipe` passes its unread items on to the job.
func TestAProcessThatInheritsANamedPipeOfRunIsNoReader(t *testing.T) {
	t.Parallel()
	j := newTestJob(t, serve(t, "--data", inMemory), "--stop-grace", "0", "-c", "sleep 1000 &")
	path := filepath.Join(j.Dir, "pipe")
	j.must(syscall.Mkfifo(path, 0o600))
	items, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	j.must(err)
	defer func() { _ = items.Close() }()
	j.must(os.WriteFile(path, []byte("item\n"), 0o600))
	j.ExtraFiles = []*os.File{items}

	j.start(false)

	j.expectExit(0)
}

func TestKillingAReaderOfASuccessfulCommandExitsWith74(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	j := newTestJob(t, url, "--quiet", "--stop-grace", "0", "-c", slowReader)
	var printed strings.Builder
	j.Stderr = &printed
	j.start(false)
	awaitGone(t, j.awaitFile("other.pid"))

	j.must(j.Process.Signal(syscall.SIGTERM))

	j.expectExit(cli.ExitOutputLost)
	expectContains(t, "stderr", printed.String(), "output may be lost")
	j.expectNothingLeft(url)
}

// slowDump writes 20 lines a second until the test has written "finish", and then 1,000 more. Here time itself is
// tested: run waits only while the file grows within 2 s.
const slowDump = `{ until [ -e finish ] || [ ! -e worker ]; do echo line; sleep 0.05; done; seq 1000; }`

// awaitLines waits until a file has at least so many lines.
func (j testJob) awaitLines(name string, want int) {
	j.t.Helper()
	testenv.Await(j.t, name+" has grown", func() (int, bool) {
		text, _ := os.ReadFile(filepath.Join(j.Dir, name)) // A missing file has no lines.
		got := strings.Count(string(text), "\n")
		return got, got >= want
	})
}

func TestADumpInTheBackgroundIsCompleteOrRunFails(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for name, c := range map[string]struct {
		dump string
		code int
	}{
		"file":     {dump: slowDump + "> dump"},
		"appended": {dump: "sleep 1000 >> dump & " + slowDump + ">> dump"},
		"pipeline": {dump: slowDump + "| cat > dump"},
		"timeout":  {dump: "timeout 1h sh -c '" + slowDump + "' | cat > dump"},
		"stopped":  {dump: slowDump + "> dump", code: cli.ExitOutputLost},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			script := c.dump + " & until [ -s dump ]; do sleep 0.05; done; echo $$ > shell.pid"
			j := newTestJob(t, url, "--quiet", "--stop-grace", "0", "-c", script)
			j.start(false)
			awaitGone(t, j.awaitFile("shell.pid"))
			j.awaitLines("dump", 50)
			if isFree(t, url, t.Name()) {
				t.Error("the permit is free while the dump is written")
			}

			if c.code == 0 {
				j.writeFile("finish", "")
				j.awaitLines("dump", 1050)
			} else {
				j.must(j.Process.Signal(syscall.SIGTERM))
			}

			j.expectExit(c.code)
			j.expectNothingLeft(url)
		})
	}
}

// The server has its program on its standard input, and so has the helper that it starts.
func TestAMockServerFromAHereDocumentIsNoReader(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "python3")
	const script = `python3 - <<END &
import socket, subprocess
server = socket.create_server(("127.0.0.1", 0))
subprocess.run("echo $$ > helper.pid; exec sleep 1000", shell=True)
END
until [ -s helper.pid ]; do sleep 0.05; done`
	url := serve(t, "--data", inMemory)
	j := newTestJob(t, url, "-c", script)

	j.start(false)

	j.expectExit(0)
	j.expectNothingLeft(url, j.awaitFile("helper.pid"))
}

func TestAQuietRunNamesWhatAFailedCommandHasLeft(t *testing.T) {
	t.Parallel()
	j := newTestJob(t, serve(t, "--data", inMemory), "--quiet", "-c", "sleep 1000 & echo $! > other.pid; exit 3")
	var printed strings.Builder
	j.Stderr = &printed

	j.start(false)

	j.expectExit(3)
	want := fmt.Sprintf("(%d), which the command had left running", j.awaitFile("other.pid"))
	expectContains(t, "stderr", printed.String(), want)
}

// logToFile does what `exec > >(cat > log)` does in bash.
const logToFile = "mkfifo pipe; cat < pipe > log & exec > pipe\n"

func TestALogGetsTheLastLinesOfAStoppedJobButAPipelineIsStopped(t *testing.T) {
	t.Parallel()
	j := newTestJob(t, serve(t, "--data", inMemory), "--ttl", "10m", "--stop-grace", "3m", "-c",
		logToFile+`trap 'seq 1000; exit 5' TERM; echo > finish; sleep 1000 | sh worker stage`)
	j.start(false)
	j.awaitFile("stage.pid")

	j.must(j.Process.Signal(syscall.SIGTERM))

	j.expectExit(5)
	j.awaitFile("stage.signalled")
	j.expectLines("log", 1000)
}

// Each of these processes reads a pipe, and would delay run for five minutes if it counted as a reader with work.
func TestALeftoverWithoutOutputToSaveLeavesTheExitCodeAlone(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const daemon = logToFile + "setsid -f sh worker a; until [ -s a.pid ]; do sleep 0.05; done; seq 1000"
	for name, c := range map[string]struct {
		script      string
		code, lines int
	}{
		"daemon":  {script: daemon, lines: 1000},
		"failure": {script: daemon + "; exit 3", code: 3, lines: 1000},
		"named":   {script: strings.Replace(daemon, "cat < pipe", "cat pipe", 1), lines: 1000},
		"control": {script: "mkfifo control; exec 3<> control; echo token >&3; sleep 1000 &"},
		"loop":    {script: "mkfifo list; seq 2 > list & while read item <&3; do sleep 1000 & done 3< list"},
		"tail":    {script: "mkfifo in; tail -f in > out & seq 2 > in; until [ -s out ]; do sleep 0.05; done"},
		"chatty":  {script: logToFile + "setsid -f sh -c 'while [ -e worker ]; do echo; sleep 0.05; done' > pipe; mv log moved"},
		"logged":  {script: logToFile + "sleep 1000 & seq 1000", lines: 1000},
		"monitor": {script: "sleep 1000 | cat &"},
		"helper":  {script: "echo ask | { read request; echo answer; exec sleep 1000; } | head -n 1 &"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			j := newTestJob(t, url, "--keep-daemons", "-c", c.script)
			j.start(false)

			j.expectExit(c.code)
			j.expectLines("log", c.lines)
			if strings.Contains(c.script, "a.pid") && !isAlive(j.awaitFile("a.pid")) {
				t.Error("the daemon has ended")
			}
		})
	}
}
