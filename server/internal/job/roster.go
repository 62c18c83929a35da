//go:build unix

package job

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// A sharer is a process of the job that was started through permitd run --reentrant, and so relies on the job's
// permits. A job lasts until its sharers have ended. They announce themselves in a file, the roster:
//
//	command 4711
//	4720 8812345
//	closed
//
// Each sharer adds its pid and its start time. The owner adds "closed" when none is left. Both do that under a lock, so
// a sharer is either waited for or learns that it is too late.

// roster is the open file. If that could not be opened, as on a read-only file system, the roster stays empty.
type roster struct{ file *os.File }

// rosterEntries is what a roster says.
type rosterEntries struct {
	command int
	// sharers has the start times by pid.
	sharers map[int]string
	closed  bool
}

// lockRoster opens a roster, and waits for its lock.
func lockRoster(path string) roster {
	file, _ := os.OpenFile(path, os.O_RDWR|os.O_APPEND, 0) // The methods of a nil file only return errors.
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

func (r roster) add(words ...any) { _, _ = fmt.Fprintln(r.file, words...) }

func (r roster) read() rosterEntries {
	entries := rosterEntries{sharers: map[int]string{}}
	text, _ := io.ReadAll(io.NewSectionReader(r.file, 0, math.MaxInt64))
	for line := range strings.SplitSeq(string(text), "\n") {
		word, rest, _ := strings.Cut(line, " ")
		switch pid, err := strconv.Atoi(word); {
		case err == nil:
			entries.sharers[pid] = rest
		case word == "command":
			entries.command, _ = strconv.Atoi(rest)
		case word == "closed":
			entries.closed = true
		}
	}
	return entries
}

// has reports whether p is a sharer.
func (e rosterEntries) has(p processInfo) bool { return e.sharers[p.pid] == p.started }

// closeRoster closes the roster unless a sharer still runs, and reports whether it has. It never blocks.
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
	if entries := j.roster.read(); len(entries.sharers) > 0 {
		j.tree.known = entries.sharers // Except on Linux, nothing else leads to an orphan.
		for _, p := range j.tree.members() {
			if entries.has(p) {
				j.awaited = &p
				return false
			}
		}
	}
	j.roster.add("closed")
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
