//go:build unix

package job

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// A sharer is a process of the job that was started through permitd run --reentrant, and so relies on the job's
// permits. A job lasts until its sharers have ended. They announce themselves in a file, the roster. Each sharer adds
// itself, and the outer permitd run marks the roster as Closed when no sharer is left. Both do that under a file lock,
// so a sharer is either waited for or learns that it is too late.

// roster is the open file. If that could not be opened, as on a read-only file system, the roster stays empty.
type roster struct{ file *os.File }

// rosterEntries is what a roster says, as JSON.
type rosterEntries struct {
	// Command is the command's pid.
	Command int `json:"command"`
	// Sharers has the start times by pid.
	Sharers map[int]string `json:"sharers,omitempty"`
	Closed  bool           `json:"closed,omitempty"`
}

// lockRoster opens a roster, and waits for its lock.
func lockRoster(path string) roster {
	file, _ := os.OpenFile(path, os.O_RDWR, 0) // The methods of a nil file only return errors.
	r := roster{file}
	_ = r.flock(unix.LOCK_EX)
	return r
}

func (r roster) flock(how int) error { return unix.Flock(int(r.file.Fd()), how) }

// tryLock reports false if another process has the lock.
func (r roster) tryLock() bool {
	return !errors.Is(r.flock(unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK)
}

func (r roster) unlock() { _ = r.flock(unix.LOCK_UN) }

// close also unlocks.
func (r roster) close() { _ = r.file.Close() }

// read decodes the file's first JSON value. The tail of a longer, earlier version may follow, and is ignored.
func (r roster) read() rosterEntries {
	entries := rosterEntries{Sharers: map[int]string{}}
	_ = json.NewDecoder(io.NewSectionReader(r.file, 0, math.MaxInt64)).Decode(&entries)
	return entries
}

// write does not truncate the file, because a sharer that was killed just then would leave it empty.
func (r roster) write(entries rosterEntries) {
	_ = json.NewEncoder(io.NewOffsetWriter(r.file, 0)).Encode(entries)
}

// has reports whether p is a sharer.
func (e rosterEntries) has(p processInfo) bool { return e.Sharers[p.pid] == p.started }

// add makes p a sharer. It drops those that have ended, since a job may start millions one after another.
func (e rosterEntries) add(p processInfo) {
	maps.DeleteFunc(e.Sharers, func(pid int, _ string) bool { return errors.Is(unix.Kill(pid, 0), unix.ESRCH) })
	e.Sharers[p.pid] = p.started
}

// closeRoster marks the roster as Closed unless a sharer still runs, and reports whether it has. It never blocks.
func (j *Job) closeRoster() (closed bool) {
	if j.awaited != nil {
		// This is cheaper than a list of all processes.
		p, alive := findProcess(j.awaited.pid)
		if alive && p.started == j.awaited.started && !j.tree.isKeptDaemon(p) {
			return false
		}
	}
	if !j.roster.tryLock() {
		return false
	}
	defer j.roster.unlock()
	if entries := j.roster.read(); len(entries.Sharers) > 0 {
		j.tree.known = entries.Sharers // Outside Linux, members would otherwise miss a sharer whose parent has ended.
		for _, p := range j.tree.members() {
			if entries.has(p) {
				j.awaited = &p
				return false
			}
		}
	}
	j.roster.write(rosterEntries{Closed: true})
	return true
}

// Awaited names the sharer for which the job last waited after its command had succeeded, as "make (4711)". It is
// empty if the job has waited for none.
func (j *Job) Awaited() string {
	if j.awaited == nil {
		return ""
	}
	return j.awaited.String()
}
