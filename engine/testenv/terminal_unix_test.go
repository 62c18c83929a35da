//go:build unix

package testenv

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
)

// terminalRun is a run of this test binary in the foreground of a pseudo-terminal, as a person would start it.
type terminalRun struct {
	t        *testing.T
	dir      string
	terminal *os.File
}

// actAsTerminalRun does nothing in the original test. In the copy from startTerminalRun, it starts script once for each
// of attributes, with $0 set to child0, child1 and so on. Then it writes its PID to "test", and waits to be killed.
func actAsTerminalRun(script string, attributes ...syscall.SysProcAttr) {
	if os.Getenv("TESTENV_TYPED") == "" {
		return
	}
	for i := range attributes {
		cmd := exec.Command("sh", "-c", script, fmt.Sprint("child", i))
		cmd.SysProcAttr = &attributes[i]
		if err := cmd.Start(); err != nil {
			panic(err)
		}
	}
	_ = os.WriteFile("test", fmt.Appendln(nil, os.Getpid()), 0o600) // The original test waits for this file.
	time.Sleep(2 * Patience)
	os.Exit(1)
}

// startTerminalRun runs a copy of the calling test in a pseudo-terminal. A shell stands in for go test. After the run,
// that shell copies one typed line to the file "shell", which proves that it has survived.
func startTerminalRun(t *testing.T, env ...string) terminalRun {
	Need(t, "sh")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	test, _, _ := strings.Cut(t.Name(), "/")
	shell := exec.Command("sh", "-c", `trap : INT QUIT; "$@"; read line; echo "$line" >shell; read line`,
		"sh", self, "-test.paniconexit0", "-test.run=^"+test+"$")
	shell.Dir = t.TempDir()
	shell.Env = append(append(os.Environ(), "TESTENV_TYPED=1"), env...)
	terminal, err := pty.Start(shell)
	if err != nil {
		t.Fatal(err)
	}
	screen := Screen(t, terminal)
	go func() { _, _ = io.Copy(io.Discard, screen) }()
	t.Cleanup(func() {
		_ = shell.Process.Kill()
		_ = terminal.Close()
		_ = shell.Wait()
	})
	return terminalRun{t: t, dir: shell.Dir, terminal: terminal}
}

// awaitFile returns a file of the run, once that ends with a whole line.
func (r terminalRun) awaitFile(name string) string {
	r.t.Helper()
	return Await(r.t, "the run has written "+name, func() (string, bool) {
		text, _ := os.ReadFile(filepath.Join(r.dir, name)) // It may not exist yet.
		return strings.TrimSpace(string(text)), strings.HasSuffix(string(text), "\n")
	})
}

func (r terminalRun) awaitPID(name string) int {
	r.t.Helper()
	pid, err := strconv.Atoi(r.awaitFile(name))
	if err != nil {
		r.t.Fatal(err)
	}
	return pid
}

func (r terminalRun) press(keys string) {
	r.t.Helper()
	_, err := r.terminal.WriteString(keys)
	if err != nil {
		r.t.Fatal(err)
	}
}

// running is false for a zombie too, since a container may lack a process that reaps orphans.
func running(pid int) bool {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	return syscall.Kill(pid, 0) == nil && !strings.Contains(string(stat), ") Z ")
}

func TestAProcessOfATestInheritsNoTerminalAndNoSettings(t *testing.T) {
	actAsTerminalRun(`if (: </dev/tty) 2>/dev/null; then terminal=yes; fi
		echo "terminal=$terminal url=$PERMITD_URL proxy=$HTTPS_PROXY$http_proxy$ALL_PROXY$no_proxy other=$OTHER" >seen`,
		syscall.SysProcAttr{})
	proxy := "http://" + Address(t)
	run := startTerminalRun(t, "PERMITD_URL="+proxy, "HTTPS_PROXY="+proxy, "http_proxy="+proxy, "ALL_PROXY="+proxy,
		"no_proxy=localhost", "OTHER=kept")

	got := run.awaitFile("seen")

	if want := "terminal= url= proxy= other=kept"; got != want {
		t.Errorf("the process saw %q, want %q", got, want)
	}
}

func TestNoProcessOutlivesATestRunInATerminal(t *testing.T) {
	// child0 is in the test binary's process group, child1 has its own group, and child2 its own session. Each leaves
	// an orphan. All ignore a terminal's signals, so only the watcher of terminal_unix.go can end them.
	actAsTerminalRun(`trap '' INT QUIT HUP; (sleep 120 & echo $! >$0.orphan); echo $$ >$0; exec sleep 120`,
		syscall.SysProcAttr{}, syscall.SysProcAttr{Setpgid: true}, syscall.SysProcAttr{Setsid: true})
	inSession := []string{"test", "child0", "child0.orphan", "child1", "child1.orphan"}
	all := append([]string{"child2", "child2.orphan"}, inSession...)
	for name, test := range map[string]struct {
		end    func(terminalRun)
		killed []string
	}{
		"Ctrl-C":         {end: func(r terminalRun) { r.press("\x03") }, killed: all},
		"Ctrl-Backslash": {end: func(r terminalRun) { r.press("\x1c") }, killed: inSession},
		"crash": {
			end:    func(r terminalRun) { _ = syscall.Kill(r.awaitPID("test"), syscall.SIGKILL) },
			killed: inSession,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run := startTerminalRun(t)
			pids := map[string]int{}
			for _, process := range all {
				pids[process] = run.awaitPID(process)
			}
			t.Cleanup(func() {
				if running(pids["child2"]) { // Its session cannot be found once the test binary has ended.
					_ = syscall.Kill(-pids["child2"], syscall.SIGKILL)
				}
			})

			test.end(run)

			for _, process := range test.killed {
				AwaitEqual(t, process+" no longer runs", false, func() bool { return running(pids[process]) })
			}
			run.press("still there\n")
			if got := run.awaitFile("shell"); got != "still there" {
				t.Errorf("the person's shell read %q, want %q", got, "still there")
			}
		})
	}
}

func TestPSKnowsTheParentOfThisProcess(t *testing.T) {
	Need(t, "ps")

	got := parentsFromPS()[os.Getpid()]

	if got != os.Getppid() {
		t.Errorf("got the parent %d, want %d", got, os.Getppid())
	}
}
