//go:build unix

package job

import (
	"os"

	"golang.org/x/sys/unix"
)

// ancestorsMax bounds the walk from a process to its ancestors, which could loop if pids are reused meanwhile.
const ancestorsMax = 4096

// Owner identifies the process that has started a job, so that other processes can tell whether they are part of it.
type Owner struct {
	PID int `json:"pid"`
	// Started tells the owner from another process with the same pid. It is empty if the system does not say.
	Started string `json:"started"`
	// Session is set if the job keeps its daemons. It is the session in which the command was started.
	Session *int `json:"session,omitempty"`
}

// Self returns this process as the owner of a job. keepDaemons is Spec.KeepDaemons.
func Self(keepDaemons bool) Owner {
	p, _ := findProcess(os.Getpid())
	owner := Owner{PID: os.Getpid(), Started: p.started}
	if keepDaemons {
		owner.Session = new(ownSession())
	}
	return owner
}

// OwnsThisProcess reports whether this process is part of the owner's job. It is false if the system cannot tell.
func (o Owner) OwnsThisProcess() bool {
	// On Linux the supervisor adopts daemons, so the owner remains their ancestor.
	if o.Session != nil && *o.Session != ownSession() {
		return false
	}
	p, ok := findProcess(os.Getppid())
	for i := 0; ok && p.pid != o.PID && p.parent != 0 && i < ancestorsMax; i++ {
		p, ok = findProcess(p.parent)
	}
	return ok && p.pid == o.PID && p.started == o.Started
}

func ownSession() int {
	session, _ := unix.Getsid(0) // This cannot fail for the calling process.
	return session
}
