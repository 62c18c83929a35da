//go:build unix

package job

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// processInfo is a row of the system's process table.
type processInfo struct {
	pid, parent, group int
	name               string
	// started tells the process from a later one with the same pid.
	started string
}

// processTree finds and signals the processes of a job.
type processTree struct {
	// supervisor is the supervisor's pid, or 0 once it has ended.
	supervisor int
	command    int
	// ownGroup says that the command leads a process group.
	ownGroup bool
	// known has the start times from the last listing, by pid. Only on Linux do orphans stay below the supervisor.
	known map[int]string
}

// target is the command's process group if it has one, or else the command, as kill(2) takes them.
func (t *processTree) target() int {
	if t.ownGroup {
		return -t.command
	}
	return t.command
}

// members returns the job's live processes.
func (t *processTree) members() []processInfo { return t.filter(listProcesses()) }

// filter picks the job's processes from a process table.
func (t *processTree) filter(table []processInfo) (members []processInfo) {
	children := map[int][]processInfo{}
	for _, p := range table {
		childOfSupervisor := t.supervisor != 0 && p.parent == t.supervisor
		inOwnGroup := t.ownGroup && p.group == t.command
		if childOfSupervisor || inOwnGroup || t.known[p.pid] == p.started {
			members = append(members, p)
		} else {
			children[p.parent] = append(children[p.parent], p)
		}
	}
	t.known = map[int]string{}
	for i := 0; i < len(members); i++ {
		t.known[members[i].pid] = members[i].started
		members = append(members, children[members[i].pid]...)
	}
	return members
}

// signal sends s once to each process, and returns those that it may not signal. A signal from the keyboard has reached
// this process's group already.
func (t *processTree) signal(s syscall.Signal, fromKeyboard bool) (denied []processInfo) {
	table := listProcesses()
	switch {
	case fromKeyboard:
	case table == nil && os.Getpid() == 1:
		// This is a PID namespace without its own /proc. All of it ends with this process anyway.
		_ = syscall.Kill(-1, s)
	case table == nil, t.ownGroup: // a signal to a group also reaches a child that is being forked
		_ = syscall.Kill(t.target(), s)
	}
	for _, p := range t.filter(table) {
		send := s
		if (t.ownGroup && p.group == t.command) || (fromKeyboard && p.group == unix.Getpgrp()) {
			send = 0 // only checks the permission
		}
		if errors.Is(syscall.Kill(p.pid, send), syscall.EPERM) {
			denied = append(denied, p)
		} else if s == syscall.SIGTERM {
			_ = syscall.Kill(p.pid, syscall.SIGCONT) // a suspended process could not use its grace
		}
	}
	return denied
}

// signalCommand sends s to the command alone, and returns the command if it may not be signalled.
func (t *processTree) signalCommand(s syscall.Signal) (denied []processInfo) {
	members := t.members() // They must be known before the command's end makes orphans of them.
	err := syscall.Kill(t.command, s)
	for _, p := range members {
		if p.pid == t.command && errors.Is(err, syscall.EPERM) {
			denied = append(denied, p)
		} else if s == syscall.SIGTERM {
			_ = syscall.Kill(p.pid, syscall.SIGCONT) // The command may need a suspended helper to finish.
		}
	}
	return denied
}
