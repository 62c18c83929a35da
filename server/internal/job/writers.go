//go:build unix

package job

import (
	"maps"
	"slices"
	"time"
)

// fileID identifies a file, whatever its name.
type fileID struct{ device, inode uint64 }

// writtenFile is a regular file that a process has open for writing.
type writtenFile struct {
	id       fileID
	size     int64
	isStderr bool
}

// fileWatch notices whether leftovers write to files. One growing file spares all leftovers, because the file of
// `dump | gzip >file &` is not open in dump, and dump may need a server beside it.
type fileWatch struct {
	// sizes has the last size of each file. A file that was not seen before counts as having been empty.
	sizes map[fileID]int64
	// read has the last count of bytes that each stage of a pipeline has read, by pid.
	read map[int]uint64
	// firstWritten has the count of bytes that each daemon had written when it was first seen, by pid.
	firstWritten map[int]uint64
	// grewAt is when a file was last seen to grow, and writer made it grow.
	grewAt time.Time
	writer processInfo
	// growing says that a file other than a log has grown within idleTime. A file also counts as growing while its
	// pipeline reads, because gzip and sort hold their output back.
	growing bool
}

func (w *fileWatch) update(leftovers []processInfo, tree processTree) {
	if w.sizes == nil {
		*w = fileWatch{sizes: map[fileID]int64{}, read: map[int]uint64{}, firstWritten: map[int]uint64{}}
	}
	// The clock is read before the sizes, so that a pause of this process cannot look like a pause of the writer.
	w.growing = time.Since(w.grewAt) < idleTime
	logs := w.findLogs(tree)
	sizes := map[fileID]int64{} // Leftovers that append to one file can each see another size.
	var lastStages []processInfo
	for _, p := range leftovers {
		for _, file := range writtenFiles(p.pid) {
			if logs[file.id] {
				continue
			}
			if file.size > w.sizes[file.id] {
				w.noteGrowth(p)
			}
			sizes[file.id] = max(file.size, sizes[file.id])
			if !file.isStderr && readsPipe(p.pid) {
				lastStages = append(lastStages, p)
			}
		}
	}
	maps.Copy(w.sizes, sizes)
	isEarlierStage := func(p, stage processInfo) bool { return pipesInto(p.pid, stage.pid) && readsPipe(p.pid) }
	for _, p := range withRelated(lastStages, leftovers, isEarlierStage) {
		if read, _ := transferredBytes(p.pid); read > w.read[p.pid] {
			w.read[p.pid] = read
			w.noteGrowth(p)
		}
	}
}

func (w *fileWatch) noteGrowth(writer processInfo) {
	w.growing = true
	w.grewAt = time.Now()
	w.writer = writer
}

// findLogs returns the files that may grow forever. They are open in a server or in a daemon that writes, or in the
// descendants or readers of those.
func (w *fileWatch) findLogs(tree processTree) map[fileID]bool {
	tree.keepDaemons = false // This copy of the tree also lists the daemons that may stay.
	members := tree.members()
	var services []processInfo
	for _, p := range members {
		if listens(p.pid) || tree.isDaemon(p) && w.hasWritten(p.pid) {
			services = append(services, p)
		}
	}
	follows := func(p, service processInfo) bool { return p.parent == service.pid || readsOutputOf(p.pid, service.pid) }
	logs := map[fileID]bool{}
	for _, p := range withRelated(services, members, follows) {
		for _, file := range writtenFiles(p.pid) {
			logs[file.id] = true
		}
	}
	return logs
}

// hasWritten reports whether a daemon has written anything since it was first seen. A silent daemon may only have
// inherited the output of the dump that started it.
func (w *fileWatch) hasWritten(pid int) bool {
	_, written := transferredBytes(pid)
	if _, seen := w.firstWritten[pid]; !seen {
		w.firstWritten[pid] = written
	}
	return written > w.firstWritten[pid]
}

// withRelated adds each of the candidates that is related to a found process, directly or through other candidates.
func withRelated(found, candidates []processInfo, related func(candidate, found processInfo) bool) []processInfo {
	for i := 0; i < len(found); i++ {
		for _, p := range candidates {
			if !slices.Contains(found, p) && related(p, found[i]) {
				found = append(found, p)
			}
		}
	}
	return found
}
