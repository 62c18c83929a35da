package job

import (
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
	"unsafe"

	"github.com/prometheus/procfs"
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
	processes, _ := procfs.AllProcs()
	for _, process := range processes {
		if p, ok := readStat(process); ok {
			table = append(table, p)
		}
	}
	return table
}

// findProcess returns a live process, if listProcesses would have it.
func findProcess(pid int) (_ processInfo, ok bool) {
	process, err := procfs.NewProc(pid)
	if err != nil || !hasOwnProc() {
		return processInfo{}, false
	}
	return readStat(process)
}

func hasOwnProc() bool {
	self, _ := os.Readlink("/proc/self")
	return self == strconv.Itoa(os.Getpid())
}

func readStat(process procfs.Proc) (_ processInfo, alive bool) {
	stat, err := process.Stat() // This fails if the process has ended.
	// A zombie may still run, because other threads can outlive the main one.
	if err != nil || (stat.State == "Z" && stat.NumThreads == 1) {
		return processInfo{}, false
	}
	return processInfo{
		pid: stat.PID, name: stat.Comm, parent: stat.PPID, group: stat.PGRP, session: stat.Session,
		started: strconv.FormatUint(stat.Starttime, 10), startTicks: stat.Starttime,
	}, true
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
