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

// rlimits count mappings, used or not. Of what the process has not mapped at its start, one of so many parts is set aside.
var rlimits = []struct {
	name, usage string
	parts       int64
}{
	{"Max data size", "VmData:", 5},     // for gaps in the heap and thread stacks
	{"Max address space", "VmSize:", 3}, // also for the file of the embedded store
}

// Apply lowers the garbage collector's limit (GOMEMLIMIT) to nine tenths of what the system allows, and returns the limit then in
// force, in bytes; 0 if none is known. The system's limits are only known on Linux.
func Apply() int {
	limit := debug.SetMemoryLimit(-1)
	if system := systemLimit(os.DirFS("/")); system != unlimited {
		limit = min(limit, system/10*9)
		debug.SetMemoryLimit(limit)
	}
	if limit == unlimited {
		return 0
	}
	return int(min(limit, math.MaxInt))
}

// systemLimit returns the least of the machine's memory, the cgroup limits and the rlimits.
func systemLimit(root fs.FS) int64 {
	limit := cgroupLimit(root)
	if kb, ok := numberAfter(root, "proc/meminfo", "MemTotal:"); ok {
		limit = min(limit, kb<<10)
	}
	for _, r := range rlimits {
		if bytes, ok := numberAfter(root, "proc/self/limits", r.name); ok {
			kb, _ := numberAfter(root, "proc/self/status", r.usage)
			limit = min(limit, max(bytes-kb<<10, 32<<20)/r.parts*(r.parts-1))
		}
	}
	return limit
}

// cgroupLimit returns the lowest limit of the process's cgroup and its ancestors, in version 1 or 2. A container may see its own
// cgroup as the root, whatever its path is.
func cgroupLimit(root fs.FS) int64 {
	limit := int64(unlimited)
	text, _ := fs.ReadFile(root, "proc/self/cgroup") // without it there is no limit
	for line := range strings.Lines(string(text)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controller, group, _ := strings.Cut(line, ":")
		files := map[string][]string{"": {"memory.max", "memory.high"}, "memory": {"memory.limit_in_bytes"}}[controller]
		for dir := path.Join("/", group); ; dir = path.Dir(dir) {
			for _, file := range files {
				if bytes, ok := numberAfter(root, path.Join("sys/fs/cgroup", controller, dir, file), ""); ok {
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

// numberAfter reads the positive number that follows label in a file. There is none if the file is missing, or says "max" or "unlimited".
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
