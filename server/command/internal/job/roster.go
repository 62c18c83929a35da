//go:build unix

package job

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"math"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// A sharer is a process of the job that was started through permitd run --reentrant, and so relies on the job's
// permits. A job lasts until its sharers have ended. They announce themselves in a file, the roster. Each sharer adds
// itself, and the outer permitd run marks the roster as Closed when no sharer is left. Both do that under a file lock,
// so a sharer is either waited for or learns that it is too late. A pipe or a lock that sharers hold would not do,
// because their daemons would inherit it, and the job would wait forever.

// roster is the open file. If that could not be opened, as on a read-only file system, the roster stays empty.
type roster struct{ file *os.File }

// rosterEntries is what a roster says, as JSON.
type rosterEntries struct {
	// Command is the command's pid, which is not yet known when the command's environment is made.
	Command int `json:"command"`
	// Sharers has the start times by pid.
	Sharers map[int]string `json:"sharers,omitempty"`
	Closed  bool           `json:"closed,omitempty"`
}

func openRoster(path string) roster {
	file, _ := os.OpenFile(path, os.O_RDWR, 0) // The methods of a nil file only return errors.
	return roster{file}
}

// lockRoster opens a roster, and waits for its lock.
func lockRoster(path string) roster {
	r := openRoster(path)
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

// markClosed marks the roster as Closed unless it lists a sharer, and reports whether it has. It never blocks: a
// process that has the lock counts as a sharer, because it may be adding itself.
func (r roster) markClosed() bool {
	if !r.tryLock() {
		return false
	}
	defer r.unlock()
	if len(r.read().Sharers) > 0 {
		return false
	}
	r.write(rosterEntries{Closed: true})
	return true
}

// updateSharer sets j.sharer to a sharer that still runs. If there is none, it empties the roster. It never blocks.
func (j *Job) updateSharer() {
	if j.sharer != nil {
		// This is cheaper than a list of all processes.
		if p, alive := findProcess(j.sharer.pid); alive && p.is(*j.sharer) && !j.tree.isKeptDaemon(p) {
			return
		}
	}
	if !j.roster.tryLock() {
		return
	}
	defer j.roster.unlock()
	j.sharer = nil
	if entries := j.roster.read(); len(entries.Sharers) > 0 {
		j.tree.known = entries.Sharers // Outside Linux, members would otherwise miss a sharer whose parent has ended.
		members := j.tree.members()
		if i := slices.IndexFunc(members, entries.has); i >= 0 {
			j.sharer = &members[i]
		} else if !j.Expired() { // A sharer that the supervisor has killed stays listed, so the job is no success.
			j.roster.write(rosterEntries{Command: entries.Command})
		}
	}
}

// Sharer names the sharer for which the job waits after its command has succeeded, as "make (4711)", or is empty.
func (j *Job) Sharer() string {
	if j.sharer == nil {
		return ""
	}
	return j.sharer.String()
}
