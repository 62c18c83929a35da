// Package memlimit finds out how much memory the process may use, and when little of it is left.
package memlimit

import (
	"io/fs"
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"
)

const unlimited = math.MaxInt64

// rlimits count mappings, used or not. Of what the process has not mapped at its start, one of so many parts is set
// aside.
var rlimits = []struct {
	name, usage string
	parts       int64
}{
	// This part is for gaps in the heap and for thread stacks.
	{"Max data size", "VmData:", 5},
	// This part is also for the file of the embedded store.
	{"Max address space", "VmSize:", 3},
}

// Limit is the memory limit of this process. Calls of Apply and Watch must not overlap.
type Limit struct {
	root fs.FS
	// own is the limit that GOMEMLIMIT has set, in bytes.
	own int64
	// mapped holds, for each rlimit, the KiB that the process had mapped at its start.
	mapped map[string]int64
}

// New notes what the process begins with. Call it once, early.
func New() *Limit { return newLimit(os.DirFS("/")) }

func newLimit(root fs.FS) *Limit {
	l := &Limit{root: root, own: debug.SetMemoryLimit(-1), mapped: map[string]int64{}}
	for _, r := range rlimits {
		l.mapped[r.name], _ = numberAfter(root, "proc/self/status", r.usage)
	}
	return l
}

// Apply sets the garbage collector's limit to nine tenths of what the system allows now, or to a lower GOMEMLIMIT, and
// returns it in bytes; 0 if none is known. The system's limits are only known on Linux.
func (l *Limit) Apply() int {
	// The limit stays while the system's cannot be read, as when no file descriptor is free.
	limit := debug.SetMemoryLimit(-1)
	if system := l.system(); system != unlimited {
		limit = min(l.own, system/10*9)
		debug.SetMemoryLimit(limit)
	}
	if limit == unlimited {
		return 0
	}
	return int(min(limit, math.MaxInt))
}

// Allowed returns the bytes that Apply would set without a GOMEMLIMIT. Without a limit it is huge.
func (l *Limit) Allowed() int64 { return l.system() / 10 * 9 }

// system returns the least of the machine's memory, the cgroup limits and the rlimits.
func (l *Limit) system() int64 { return min(l.physical(), l.mappable()) }

// physical returns the least of the machine's memory and the cgroup limits.
func (l *Limit) physical() int64 {
	limit := cgroupLimit(l.root)
	if kb, ok := numberAfter(l.root, "proc/meminfo", "MemTotal:"); ok {
		limit = min(limit, kb<<10)
	}
	return limit
}

// mappable returns what the rlimits leave for the heap.
func (l *Limit) mappable() int64 {
	limit := int64(unlimited)
	for _, r := range rlimits {
		if bytes, ok := numberAfter(l.root, "proc/self/limits", r.name); ok {
			limit = min(limit, max(bytes-l.mapped[r.name]<<10, 32<<20)/r.parts*(r.parts-1))
		}
	}
	return limit
}

// cgroupFiles has the files with limits and the label in each, for version 2 and for version 1, where memory.stat also
// tells of ancestors that a container cannot see.
var cgroupFiles = map[string]map[string]string{
	"":       {"memory.max": "", "memory.high": ""},
	"memory": {"memory.limit_in_bytes": "", "memory.stat": "hierarchical_memory_limit"},
}

// cgroupLimit returns the lowest limit of the process's cgroup and its ancestors, in version 1 or 2. A container may
// see its own cgroup as the root, whatever its path is.
func cgroupLimit(root fs.FS) int64 {
	limit := int64(unlimited)
	// Without this file there is no limit.
	text, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(text)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, group, _ := strings.Cut(line, ":")
		for dir := path.Join("/", group); ; dir = path.Dir(dir) {
			for file, label := range cgroupFiles[controller] {
				if bytes, ok := numberAfter(root, path.Join("sys/fs/cgroup", controller, dir, file), label); ok {
					limit = min(limit, bytes)
				}
			}
			if dir == "/" {
				break
			}
		}
	}
	return limit
}

// numberAfter reads the positive number that follows label in a file. There is none if the file is missing, or says
// "max" or "unlimited".
func numberAfter(root fs.FS, file, label string) (int64, bool) {
	text, err := fs.ReadFile(root, file)
	_, rest, _ := strings.Cut(string(text), label)
	fields := strings.Fields(rest)
	if err != nil || len(fields) == 0 {
		return 0, false
	}
	n, err := strconv.ParseInt(fields[0], 10, 64)
	return n, err == nil && n > 0
}
