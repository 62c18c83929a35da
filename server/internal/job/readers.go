//go:build unix

package job

import (
	"maps"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A reader is a process that a command leaves behind with its output, like the gzip of tee >(gzip). It ends by itself
// once its pipe is empty and closed, and a signal would lose that output. So the job waits for its readers, while it
// ends its other processes, which closes their pipes.
//
// A process of the command's group is a reader if it reads a pipe that the job has made (see readsPipe), or if its
// parent is a reader. It stays a reader after it has closed its pipe.

const (
	// readersTime is how long readers may outlast their command. There is a bound because a server that was started as
	// in `echo secret | server &` looks like a reader.
	readersTime = 5 * time.Minute
	// strandedTime is how long a stranded reader may take to write what it has read.
	strandedTime = 2 * time.Second
	// noticeTime is how long the job waits for a reader before that is worth a message.
	noticeTime = 5 * time.Second
)

type reader struct {
	processInfo
	// strandedAt is when the reader's pipe was first seen empty, and held open only by processes outside the job. The
	// reader then has all of the job's output, but may never end. strandedAt is zero before that.
	strandedAt time.Time
}

// findReaders updates j.readers from the job's processes. qualifies says whether a further process becomes a reader.
func (j *Job) findReaders(members []processInfo, qualifies func(processInfo) bool) {
	group := unix.Getpgrp()
	if j.tree.ownGroup {
		group = j.tree.command
	}
	candidates := slices.DeleteFunc(slices.Clone(members), func(p processInfo) bool {
		return p.group != group || isAbandonedHelper(p.pid)
	})
	known := j.readers
	j.readers = map[int]reader{}
	for _, p := range candidates {
		if r, ok := known[p.pid]; ok && r.started == p.started {
			j.readers[p.pid] = reader{p, r.strandedAt}
		} else if qualifies(p) {
			j.readers[p.pid] = reader{processInfo: p}
		}
	}
	isNewChild := func(p processInfo) bool { return j.isReader(p.parent) && !j.isReader(p.pid) }
	for i := slices.IndexFunc(candidates, isNewChild); i >= 0; i = slices.IndexFunc(candidates, isNewChild) {
		j.readers[candidates[i].pid] = reader{processInfo: candidates[i]}
	}
}

func (j *Job) isReader(pid int) bool {
	_, ok := j.readers[pid]
	return ok
}

// findReadersAtStop picks the processes that a stop signal spares. While the command runs, those are only the readers
// of its own output and the readers whose parent has ended. The stages of a running pipeline get the signal, because
// the upload of `dump | upload` would treat a truncated dump as complete.
func (j *Job) findReadersAtStop() {
	j.findReaders(j.tree.members(), func(p processInfo) bool {
		isLeftover := j.status != nil || p.parent == j.tree.supervisor && p.pid != j.tree.command
		return readsPipe(p.pid) && (isLeftover || readsOutputOf(p.pid, j.tree.command))
	})
}

// watchReaders updates j.readers after the command has ended, and kills the readers whose time is over. members are the
// processes that the job waits for. A grace that is longer than strandedTime or readersTime extends that time.
func (j *Job) watchReaders(members []processInfo, grace time.Duration) {
	j.findReaders(members, func(p processInfo) bool { return !j.stopping && readsPipe(p.pid) })
	for pid, r := range j.readers {
		if r.strandedAt.IsZero() && isStranded(pid, members) {
			r.strandedAt = time.Now()
			j.readers[pid] = r
		}
		if !r.strandedAt.IsZero() && time.Since(r.strandedAt) >= max(strandedTime, grace) {
			_ = syscall.Kill(pid, syscall.SIGKILL) // The reader may just have ended.
			j.killed = appendName(j.killed, r.processInfo)
		}
	}
	if time.Since(j.exitedAt) >= max(readersTime, grace) {
		j.giveUpReaders()
	}
}

// giveUpReaders stops sparing the readers, and records those that still have work. The caller must kill them.
func (j *Job) giveUpReaders() {
	for _, pid := range slices.Sorted(maps.Keys(j.readers)) {
		if r := j.readers[pid]; r.strandedAt.IsZero() {
			j.killedReaders = appendName(j.killedReaders, r.processInfo)
		}
	}
	j.readers = nil
}

// appendName adds the name of a process to a list, unless the list has it.
func appendName(names []string, p processInfo) []string {
	if slices.Contains(names, p.String()) {
		return names
	}
	return append(names, p.String())
}

// AwaitedReader names a reader that has outlasted the command by noticeTime, or is "".
func (j *Job) AwaitedReader() string {
	if j.status == nil || time.Since(j.exitedAt) < noticeTime {
		return ""
	}
	for _, pid := range slices.Sorted(maps.Keys(j.readers)) {
		if r := j.readers[pid]; r.strandedAt.IsZero() {
			return r.String()
		}
	}
	return ""
}

// KilledReaders names the readers that were killed while they still had work, as "gzip (4711)".
func (j *Job) KilledReaders() []string { return j.killedReaders }
