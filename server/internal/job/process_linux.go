package job

import (
	"bytes"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// attributes returns the command's process attributes. They have the kernel kill the command if the supervisor dies.
func attributes(ownGroup bool) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: ownGroup, Pdeathsig: syscall.SIGKILL}
}

// adoptsOrphans says that a job has no process left when its supervisor has no child.
const adoptsOrphans = true

// adoptOrphans makes this process the parent of descendants whose own parent ends.
func adoptOrphans() {
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	_ = os.WriteFile("/proc/self/comm", []byte(supervisorName), 0) // or ps would call it "exe"
}

// ownExecutable returns a path to this program that still works after an upgrade has replaced the file.
func ownExecutable() (string, error) {
	const self = "/proc/self/exe"
	if _, err := os.Stat(self); err != nil {
		return exec.LookPath(os.Args[0])
	}
	return self, nil
}

// listProcesses returns all live processes, or nil if /proc is missing or belongs to another PID namespace.
func listProcesses() (table []processInfo) {
	if !hasOwnProc() {
		return nil
	}
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		if p, ok := readStat(pid); ok {
			table = append(table, p)
		}
	}
	return table
}

// findProcess returns a live process, if listProcesses would have it.
func findProcess(pid int) (_ processInfo, ok bool) {
	if !hasOwnProc() {
		return processInfo{}, false
	}
	return readStat(pid)
}

func hasOwnProc() bool {
	self, _ := os.Readlink("/proc/self")
	return self == strconv.Itoa(os.Getpid())
}

func readStat(pid int) (_ processInfo, alive bool) {
	stat, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat") // it may have ended
	from, to := bytes.IndexByte(stat, '('), bytes.LastIndexByte(stat, ')')
	// These are the positions of the fields after the name. See proc_pid_stat(5).
	const state, parent, group, session, threads, started = 0, 1, 2, 3, 17, 19
	fields := strings.Fields(string(stat[to+1:]))
	// A zombie may still run, because other threads can outlive the main one.
	if len(fields) <= started || (fields[state] == "Z" && fields[threads] == "1") {
		return processInfo{}, false
	}
	p := processInfo{pid: pid, name: string(stat[from+1 : to]), started: fields[started]}
	p.parent, _ = strconv.Atoi(fields[parent])
	p.group, _ = strconv.Atoi(fields[group])
	p.session, _ = strconv.Atoi(fields[session])
	return p, true
}

// Raise ends this process by the signal s. It restores the signal's default action, since Go's runtime would print a
// crash report for some signals. It also turns off core dumps, since only the command's own dump is of interest.
func Raise(s syscall.Signal) {
	_ = unix.Setrlimit(unix.RLIMIT_CORE, &unix.Rlimit{})
	var byDefault [4]uint64 // a struct sigaction of zeros: SIG_DFL
	const sigsetBytes = 8
	_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION,
		uintptr(s), uintptr(unsafe.Pointer(&byDefault)), 0, sigsetBytes, 0, 0)
	_ = unix.Kill(os.Getpid(), s)
	time.Sleep(time.Second) // the signal is on its way, unless it is blocked
}
