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

// rlimits are the resource limits that count mapped memory, used or not. name labels the limit in /proc/self/limits,
// and usage the amount in /proc/self/status. Of the room that is left at the start, 1/reserveDivisor is set aside.
var rlimits = []struct {
	name, usage    string
	reserveDivisor int64
}{
	// A fifth is for gaps in the heap and for thread stacks.
	{"Max data size", "VmData:", 5},
	// A third is needed here, because the mapped file of the embedded store counts too.
	{"Max address space", "VmSize:", 3},
}

// Limit is the memory limit of this process. Calls of Apply and Watch must not overlap.
type Limit struct {
	root fs.FS
	// fromEnv is the limit that GOMEMLIMIT has set, in bytes.
	fromEnv int64
	// mappedKiB holds, for each rlimit, how much the process had mapped at its start.
	mappedKiB map[string]int64
}

// New records GOMEMLIMIT and the memory that is mapped already. Call it once, early.
func New() *Limit { return newLimit(os.DirFS("/")) }

func newLimit(root fs.FS) *Limit {
	l := &Limit{root: root, fromEnv: debug.SetMemoryLimit(-1), mappedKiB: map[string]int64{}}
	for _, r := range rlimits {
		l.mappedKiB[r.name], _ = numberAfter(root, "proc/self/status", r.usage)
	}
	return l
}

// Apply sets the garbage collector's limit to nine tenths of what the system allows now, or to a lower GOMEMLIMIT, and
// returns it in bytes; 0 if none is known. The system's limits are only known on Linux.
func (l *Limit) Apply() int {
	// The current limit stays while the system's limits are unreadable, as when no file descriptor is free.
	limit := debug.SetMemoryLimit(-1) // A negative argument changes nothing.
	if system := l.system(); system != unlimited {
		limit = min(l.fromEnv, system/10*9)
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
			const roomMin = 32 << 20
			room := max(bytes-l.mappedKiB[r.name]<<10, roomMin)
			limit = min(limit, room/r.reserveDivisor*(r.reserveDivisor-1))
		}
	}
	return limit
}

// cgroupFiles maps a controller to its files with limits, and each file to the label before the number. The controller
// is "" in cgroup v2, and "memory" in v1. There, memory.stat also covers ancestors that a container cannot see.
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
	for line := range strings.Lines(string(text)) { // Each line is ID:CONTROLLER:PATH.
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
