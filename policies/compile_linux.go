package policies

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"syscall"
	"time"
)

// runChild runs this program as a child and returns its output. The child is killed however this process ends. The
// kernel ties it to the thread that started it, so the goroutine keeps that thread. The child has its own process
// group, so that it can lower the priority of all its threads.
func runChild(cmd *exec.Cmd) ([]byte, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd.Path = "/proc/self/exe" // this program, also after an upgrade has removed or replaced its file
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	return cmd.CombinedOutput()
}

// childNice is the low priority of the child: evaluations have deadlines, uploads have none. Tests set it to 0, since
// they would starve it.
var childNice = 10

// limitChild limits what this process may use, and lowers its priority.
func limitChild(work time.Duration) error {
	// The kernel answers 20 minus the nice value.
	if priority, _ := syscall.Getpriority(syscall.PRIO_PROCESS, 0); 20-priority < childNice {
		_ = syscall.Setpriority(syscall.PRIO_PGRP, 0, childNice) // where that is forbidden, it compiles all the same
	}
	err := limit(syscall.RLIMIT_CPU, uint64(work.Seconds()))
	if !raceDetector() { // which reserves terabytes
		err = errors.Join(err, limit(syscall.RLIMIT_AS, compileBytesMax))
	}
	return err
}

func raceDetector() bool {
	info, _ := debug.ReadBuildInfo()
	return info != nil && slices.Contains(info.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}

// limit keeps a limit that is lower already.
func limit(resource int, most uint64) error {
	var inherited syscall.Rlimit
	if syscall.Getrlimit(resource, &inherited) == nil {
		most = min(most, inherited.Cur)
	}
	return os.NewSyscallError("setrlimit", syscall.Setrlimit(resource, &syscall.Rlimit{Cur: most, Max: most}))
}
