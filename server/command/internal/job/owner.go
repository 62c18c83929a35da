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
	// Roster is the path of the file that lists the job's sharers: the nested --reentrant runs that use its permits.
	Roster string `json:"roster,omitempty"`
}

// Owner returns this process as the owner of the job that it will start.
func (spec Spec) Owner() Owner {
	p, _ := findProcess(os.Getpid())
	owner := Owner{PID: os.Getpid(), Started: p.started, Roster: spec.Roster}
	if spec.KeepDaemons {
		owner.Session = new(ownSession())
	}
	return owner
}

// Relation is what a process is to a job.
type Relation int

const (
	// Stranger means that the process does not descend from the job, that the job is over, or that the system cannot
	// tell.
	Stranger Relation = iota
	// Daemon means that the process descends from the job, but that Spec.KeepDaemons leaves it out.
	Daemon
	// Member means that the process is part of the job.
	Member
)

// Relation returns what this process is to the owner's job.
func (o Owner) Relation() Relation {
	r := lockRoster(o.Roster)
	defer r.close()
	return o.relation(r.read())
}

// Share adds this process to the roster, so that the job waits for it, even after an exec. It reports false if this
// process is no longer a Member. If the roster cannot be opened, Share still succeeds, but the job does not wait.
func (o Owner) Share() bool {
	r := lockRoster(o.Roster)
	defer r.close()
	entries := r.read()
	if o.relation(entries) != Member {
		return false
	}
	self, _ := findProcess(os.Getpid())
	entries.add(self)
	r.write(entries)
	return true
}

func (o Owner) relation(entries rosterEntries) Relation {
	owner, alive := findProcess(o.PID)
	if !alive || owner.started != o.Started || entries.Closed {
		return Stranger
	}
	// Walk up this process's ancestors to the owner. Finding a sharer is enough, because outside Linux an orphaned
	// sharer no longer descends from the owner.
	p, ok := findProcess(os.Getpid())
	endsWalk := func(p processInfo) bool { return p.pid == o.PID || entries.has(p) }
	for i := 0; ok && !endsWalk(p) && p.parent != 0 && i < ancestorsMax; i++ {
		p, ok = findProcess(p.parent)
	}
	switch {
	case !ok || !endsWalk(p):
		return Stranger
	case o.Session != nil && *o.Session != ownSession() && entries.Command != ownSession():
		// This process is neither in the job's session nor in a session that the command has started.
		return Daemon
	}
	return Member
}

func ownSession() int {
	session, _ := unix.Getsid(0) // This cannot fail for the calling process.
	return session
}
