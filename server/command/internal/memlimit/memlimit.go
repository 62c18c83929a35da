// Package memlimit finds out how much memory the process may use, and when little of it is left.
package memlimit

import (
	"math"
	"os"
	"path"
	"runtime/debug"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
)

const unlimited = math.MaxInt64

// Limit is the memory limit of this process. Calls of Apply and Watch must not overlap.
type Limit struct {
	// root is the directory that has proc and sys.
	root string
	// fromEnv is the limit that GOMEMLIMIT has set, in bytes.
	fromEnv int64
	// mappedData and mappedAll are the bytes that the process had mapped at its start, as its two rlimits count them.
	mappedData, mappedAll int64
	pacer                 pacer
}

// New records GOMEMLIMIT and the memory that is mapped already. Call it once, early.
func New() *Limit { return newLimit("/") }

func newLimit(root string) *Limit {
	l := &Limit{root: root, fromEnv: debug.SetMemoryLimit(-1)}
	if _, self, err := l.openProc(); err == nil {
		status, _ := self.NewStatus() // Without this file, nothing counts as mapped.
		l.mappedData = toLimit(status.VmData)
		l.mappedAll = toLimit(status.VmSize)
	}
	return l
}

// openProc returns /proc and this process in it. It fails on other systems than Linux.
func (l *Limit) openProc() (proc procfs.FS, self procfs.Proc, err error) {
	if proc, err = procfs.NewFS(path.Join(l.root, "proc")); err == nil {
		self, err = proc.Self()
	}
	return proc, self, err
}

func toLimit(bytes uint64) int64 { return int64(min(bytes, unlimited)) }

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
	proc, self, err := l.openProc()
	if err != nil {
		return unlimited
	}
	groups, _ := self.Cgroups() // Without this file there is no limit.
	limit := l.cgroupLimit(groups)
	if memory, err := proc.Meminfo(); err == nil && memory.MemTotalBytes != nil {
		limit = min(limit, toLimit(*memory.MemTotalBytes))
	}
	return limit
}

// mappable returns what the rlimits leave for the heap. They count mapped memory, whether it is used or not.
func (l *Limit) mappable() int64 {
	_, self, err := l.openProc()
	if err != nil {
		return unlimited
	}
	rlimits, err := self.Limits()
	if err != nil {
		return unlimited
	}
	return min(
		// A fifth is set aside for gaps in the heap and for thread stacks.
		roomWithin(toLimit(rlimits.DataSize), l.mappedData, 5),
		// A third is needed here, because the mapped file of the embedded store counts too.
		roomWithin(toLimit(rlimits.AddressSpace), l.mappedAll, 3),
	)
}

// roomWithin returns the bytes that an rlimit leaves beside what is mapped, less the part 1/reserveDivisor of them.
func roomWithin(rlimit, mapped, reserveDivisor int64) int64 {
	if rlimit == 0 || rlimit == unlimited {
		return unlimited
	}
	const roomMin = 32 << 20
	return max(rlimit-mapped, roomMin) / reserveDivisor * (reserveDivisor - 1)
}

// cgroupFiles maps a controller to its files with limits, and each file to the label before the number. The controller
// is "" in cgroup v2, and "memory" in v1. There, memory.stat also covers ancestors that a container cannot see.
var cgroupFiles = map[string]map[string]string{
	"":       {"memory.max": "", "memory.high": ""},
	"memory": {"memory.limit_in_bytes": "", "memory.stat": "hierarchical_memory_limit"},
}

// cgroupLimit returns the lowest limit of the process's cgroup and its ancestors, in version 1 or 2. A container may
// see its own cgroup as the root, whatever its path is.
func (l *Limit) cgroupLimit(groups []procfs.Cgroup) int64 {
	limit := int64(unlimited)
	for _, group := range groups {
		controller := strings.Join(group.Controllers, ",")
		for dir := path.Join("/", group.Path); ; dir = path.Dir(dir) {
			for file, label := range cgroupFiles[controller] {
				if bytes, ok := numberAfter(path.Join(l.root, "sys/fs/cgroup", controller, dir, file), label); ok {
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
// "max".
func numberAfter(file, label string) (int64, bool) {
	text, err := os.ReadFile(file)
	_, rest, _ := strings.Cut(string(text), label)
	fields := strings.Fields(rest)
	if err != nil || len(fields) == 0 {
		return 0, false
	}
	n, err := strconv.ParseInt(fields[0], 10, 64)
	return n, err == nil && n > 0
}
