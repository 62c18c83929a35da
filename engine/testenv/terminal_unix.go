//go:build unix

package testenv

// In the foreground of a terminal, a `permitd run` that a test starts would take that terminal for its own. So the test
// binary moves into a new session, which has no terminal. Ctrl-C cannot reach it there. It therefore leaves a copy of
// itself in the foreground, the watcher, which kills the session at Ctrl-C and when the test binary has ended.

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// watcherName is the program name under which the test binary is the watcher. Its argument is the id of the process to
// watch. A variable would not do, since any program that imports this package could inherit it and then kill processes.
const watcherName = "testenv-watcher"

// watcher keeps the watcher's input open until this process ends. The garbage collector would close it otherwise.
var watcher *exec.Cmd

// leaveTerminal starts the watcher and a new session, unless this process has no terminal.
func leaveTerminal() error {
	terminal, err := os.Open("/dev/tty")
	if err != nil {
		return nil
	}
	_ = terminal.Close()
	if group, _ := unix.Getpgid(0); group == os.Getpid() {
		return nil // A group's leader cannot start a session. Only a wrapper such as sudo makes the test binary one.
	}

	self, err := os.Executable()
	if err != nil {
		return err
	}
	watcher = &exec.Cmd{Path: self, Args: []string{watcherName, strconv.Itoa(os.Getpid())}}
	_, inputErr := watcher.StdinPipe()
	ready, outputErr := watcher.StdoutPipe()
	if err := errors.Join(inputErr, outputErr, watcher.Start()); err != nil {
		return err
	}
	if _, err := ready.Read(make([]byte, 1)); err != nil {
		return fmt.Errorf("the watcher did not start: %w", err)
	}
	_, err = unix.Setsid()
	return err
}

// watchIfAsked does the watcher's work and exits, if this process is the watcher.
func watchIfAsked() {
	if len(os.Args) != 2 || os.Args[0] != watcherName {
		return
	}
	test, err := strconv.Atoi(os.Args[1])
	if err != nil {
		panic(err)
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT)
	if !signal.Ignored(syscall.SIGHUP) { // It is ignored under nohup.
		signal.Notify(signals, syscall.SIGHUP)
	}
	go func() {
		_, _ = os.Stdin.Read(make([]byte, 1)) // Nothing comes but the end of the test binary.
		signals <- syscall.SIGTERM
	}()
	fmt.Println("ready")

	for <-signals == syscall.SIGQUIT { // Ctrl-\ makes the test binary print its goroutines, and end.
		_ = syscall.Kill(test, syscall.SIGQUIT)
	}
	killSession(test)
	os.Exit(0)
}

// killSession kills the processes of a session, and those of all sessions that they have started. It stops them all
// first, so that none can start another process unseen.
func killSession(first int) {
	own, _ := unix.Getsid(0)
	sessions, stopped := map[int]bool{first: true}, map[int]bool{}
	for found := true; found; {
		found = false
		for pid, parent := range parents() {
			session, err := unix.Getsid(pid)
			if err != nil || session == own || stopped[pid] {
				continue
			}
			if sessions[session] || stopped[parent] {
				_ = syscall.Kill(pid, syscall.SIGSTOP) // It may have ended.
				sessions[session], stopped[pid], found = true, true, true
			}
		}
	}
	for pid := range stopped {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

// parents returns the parent of each process. Linux may lack ps, and other systems lack /proc.
func parents() map[int]int {
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // The pattern is valid.
	if len(files) == 0 {
		return parentsFromPS()
	}
	table := map[int]int{}
	for _, file := range files {
		// The file begins "PID (NAME) STATE PARENT", and the name may contain anything.
		stat, _ := os.ReadFile(file) // The process may have ended.
		afterName := stat[bytes.LastIndexByte(stat, ')')+1:]
		var pid, parent int
		var state string
		if _, err := fmt.Sscan(filepath.Base(filepath.Dir(file))+string(afterName), &pid, &state, &parent); err == nil {
			table[pid] = parent
		}
	}
	return table
}

func parentsFromPS() map[int]int {
	out, _ := exec.Command("ps", "-A", "-o", "pid=", "-o", "ppid=").Output()
	table := map[int]int{}
	for line := range strings.Lines(string(out)) {
		var pid, parent int
		if _, err := fmt.Sscan(line, &pid, &parent); err == nil {
			table[pid] = parent
		}
	}
	return table
}
