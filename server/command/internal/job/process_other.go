//go:build unix && !linux

package job

import (
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// attributes cannot have the command killed when this process is: that takes Linux.
func attributes(ownGroup bool) *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: ownGroup} }

// adoptsOrphans is false: here an orphan is found only by its process group, or if it was seen before its parent ended.
const adoptsOrphans = false

func adoptOrphans() {}

func ownExecutable() (string, error) { return os.Executable() }

// listProcesses returns all live processes, or nil if ps fails.
func listProcesses() []processInfo { return runPS("-A") }

// findProcess returns a live process, unless ps fails.
func findProcess(pid int) (_ processInfo, ok bool) {
	if table := runPS(fmt.Sprintf("-p%d", pid)); len(table) == 1 {
		return table[0], true
	}
	return processInfo{}, false
}

// runPS returns the live processes that an option of ps selects.
func runPS(selection string) (table []processInfo) {
	ps := exec.Command("/bin/ps", selection,
		"-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat=", "-o", "lstart=", "-o", "ucomm=")
	ps.Env = []string{"LC_ALL=C"}
	out, _ := ps.Output() // the supervisor's own wait may reap it first
	for line := range strings.Lines(string(out)) {
		var p processInfo
		// These are the positions of the fields. A start time has five words.
		const state, started, name = 3, 4, 9
		fields := strings.Fields(line)
		_, err := fmt.Sscan(line, &p.pid, &p.parent, &p.group)
		if err == nil && len(fields) > name && fields[state][0] != 'Z' && p.pid != ps.Process.Pid {
			p.started = strings.Join(fields[started:name], " ")
			p.name = strings.Join(fields[name:], " ")
			if p.session, err = unix.Getsid(p.pid); err != nil {
				p.session = -1
			}
			table = append(table, p)
		}
	}
	return table
}

// Raise ends this process by SIGHUP, SIGINT, SIGTERM or SIGKILL. For other signals it returns: Go's runtime would print
// a crash report, or ignore them.
func Raise(s syscall.Signal) {
	if s != syscall.SIGHUP && s != syscall.SIGINT && s != syscall.SIGTERM && s != syscall.SIGKILL {
		return
	}
	signal.Reset(s)
	_ = syscall.Kill(os.Getpid(), s)
	time.Sleep(time.Second) // the signal is on its way
}
