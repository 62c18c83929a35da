// Package launch starts permitd and other servers as processes of a test. It kills them when the test ends, and shows
// their logs if the test has failed.
package launch

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command"
)

const (
	// actVariable tells a test binary that a test has started it as permitd.
	actVariable = "BE_PERMITD"
	// shownBytesMax is how much of the end of a log a failed test shows.
	shownBytesMax = 32 << 10
)

// ActAsPermitd lets the test binary stand in for this tree's permitd, which saves linking that. Call it in TestMain,
// before the tests. It returns the path of the binary. In a process that a test has started from that path, it runs
// permitd's command line and exits.
func ActAsPermitd() (binary string) {
	if os.Getenv(actVariable) != "" {
		if len(os.Args) > 1 && os.Args[1] == "serve" {
			go exitWithTest()
		}
		os.Exit(command.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
	}
	binary, err := os.Executable()
	if err != nil {
		panic(err)
	}
	_ = os.Setenv(actVariable, "1") // The name is valid.
	return binary
}

// exitWithTest exits when the pipe on standard input ends, if there is one. So a server does not outlive a test that
// has crashed.
func exitWithTest() {
	if info, err := os.Stdin.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}
}

// Process is a process that runs until it is stopped or its test ends. It is not safe for concurrent use.
type Process struct {
	// LogFile gets both output streams. A restarted server appends to it. Default: a temporary file.
	LogFile string

	t   testing.TB
	cmd *exec.Cmd
	// logStart is the offset in LogFile at which the output of cmd begins.
	logStart int64
}

// Start starts any command, or fails the test.
func Start(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	p := newProcess(t)
	p.start(cmd)
	return p
}

func newProcess(t testing.TB) *Process {
	p := &Process{t: t, LogFile: filepath.Join(t.TempDir(), "log")}
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() && p.cmd != nil {
			log := p.wholeLog()
			t.Logf("the log of %s:\n%s", p.cmd, log[max(0, len(log)-shownBytesMax):])
		}
	})
	return p
}

func (p *Process) start(cmd *exec.Cmd) {
	p.t.Helper()
	log, err := os.OpenFile(p.LogFile, os.O_CREATE|os.O_APPEND|os.O_RDWR, 0o600)
	testenv.NoError(p.t, err)
	defer func() { _ = log.Close() }()
	p.logStart, err = log.Seek(0, io.SeekEnd)
	testenv.NoError(p.t, err)
	cmd.Stdout, cmd.Stderr = log, log
	testenv.NoError(p.t, cmd.Start())
	p.cmd = cmd
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Signal sends a signal. It returns an error if the process has been stopped.
func (p *Process) Signal(signal syscall.Signal) error { return p.cmd.Process.Signal(signal) }

// Stop sends a signal, and waits until the process has ended. It does nothing if no process runs. If the process still
// runs after [testenv.Patience], the test fails, and SIGQUIT makes the process log its goroutines.
func (p *Process) Stop(signal syscall.Signal) {
	if p.cmd == nil {
		return
	}
	cmd := p.cmd
	watchdog := time.AfterFunc(testenv.Patience, func() {
		p.t.Errorf("%s still runs %v after the signal %q, want it to end", cmd, testenv.Patience, signal)
		_ = cmd.Process.Signal(syscall.SIGQUIT)
	})
	defer watchdog.Stop()
	_ = cmd.Process.Signal(signal) // The process may have ended.
	_ = cmd.Wait()                 // A killed process ends with an error.
}

// Kill is Stop with SIGKILL, which also works on Windows.
func (p *Process) Kill() { p.Stop(syscall.SIGKILL) }

// Log returns the output since the latest start.
func (p *Process) Log() string { return p.wholeLog()[p.logStart:] }

func (p *Process) wholeLog() string {
	log, err := os.ReadFile(p.LogFile)
	testenv.NoError(p.t, err)
	return string(log)
}

// AwaitLog waits until Log matches a regular expression, and returns the text of the expression's first group.
func (p *Process) AwaitLog(pattern string) string {
	p.t.Helper()
	expression := regexp.MustCompile(pattern)
	groups := testenv.Await(p.t, "the output matches "+pattern, func() ([]string, bool) {
		found := expression.FindStringSubmatch(p.Log())
		return found, found != nil
	})
	return groups[1]
}

// Server is an address at which one permitd process after another serves.
type Server struct {
	*Process
	// Addr is the host and the port. URL is the same with http:// in front.
	Addr, URL string
}

// NewServer reserves a loopback address, and starts no process yet.
func NewServer(t testing.TB) *Server {
	addr := testenv.Address(t)
	return &Server{Process: newProcess(t), Addr: addr, URL: "http://" + addr}
}

// Start stops the previous process with SIGTERM, and starts a binary of any release with args and --listen. It does not
// wait until the server is ready.
func (s *Server) Start(binary string, args ...string) {
	s.t.Helper()
	s.Stop(syscall.SIGTERM)
	cmd := exec.Command(binary, args...)
	cmd.Args = append(cmd.Args, "--listen="+s.Addr)
	temporary := s.t.TempDir() // A killed server leaves files there.
	cmd.Env = append(os.Environ(), "TMPDIR="+temporary, "TMP="+temporary)
	_, err := cmd.StdinPipe() // This is for exitWithTest. The command keeps the pipe open.
	testenv.NoError(s.t, err)
	s.start(cmd)
}

// AwaitReady waits until /readyz answers 200. It fails the test immediately if the server refuses to start.
func (s *Server) AwaitReady() {
	s.t.Helper()
	testenv.Await(s.t, s.URL+" is ready", func() (any, bool) {
		if strings.Contains("\n"+s.Log(), "\npermitd: ") {
			s.t.Fatal("the server refused to start")
		}
		err := s.Probe("/readyz")
		return err, err == nil
	})
}

// Probe sends a GET request, and returns an error unless the status is 200.
func (s *Server) Probe(path string) error {
	response, err := testenv.HTTP.Get(s.URL + path)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s%s: %s", s.URL, path, response.Status)
	}
	return errors.Join(err, response.Body.Close())
}
