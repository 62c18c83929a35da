package memlimit

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/permitd/permitd/engine/testenv"
)

// fakeRoot returns a directory with the files, in which this process has the pid 7.
func fakeRoot(t *testing.T, files map[string]string) string {
	tree := fstest.MapFS{}
	for file, text := range files {
		tree[file] = &fstest.MapFile{Data: []byte(text)}
	}
	root := t.TempDir()
	testenv.NoError(t, os.CopyFS(root, tree))
	if len(files) > 0 {
		testenv.NoError(t, os.Symlink("7", filepath.Join(root, "proc/self")))
	}
	return root
}

// Each case is a file system with the files of /proc and /sys from which the limit in bytes is read.
func TestTheLowestLimitOfTheSystemCounts(t *testing.T) {
	for name, test := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"not Linux": {want: unlimited},
		"the machine": {want: 4096, files: map[string]string{
			"proc/meminfo":             "MemTotal:  4 kB\nMemFree: 1 kB\n",
			"proc/7/cgroup":            "0::/\n",
			"sys/fs/cgroup/memory.max": "max\n",
		}},
		"container": {want: 500, files: map[string]string{
			"proc/7/cgroup":            "0::/\n",
			"sys/fs/cgroup/memory.max": "500\n",
		}},
		"parent slice": {want: 700, files: map[string]string{
			"proc/7/cgroup":                "0::/a/b\n",
			"sys/fs/cgroup/a/b/memory.max": "900\n",
			"sys/fs/cgroup/a/memory.high":  "700\n",
		}},
		"container in v1": {want: 600, files: map[string]string{
			"proc/7/cgroup": "5:cpu:/x\n4:memory:/docker/1\n0::/\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "600\n",
		}},
		"hidden parent in v1": {want: 400, files: map[string]string{
			"proc/7/cgroup":                    "4:memory:/x\n",
			"sys/fs/cgroup/memory/memory.stat": "rss 1\nhierarchical_memory_limit 400\n",
		}},
		"garbage": {want: unlimited, files: map[string]string{
			"proc/7/cgroup":             "0::/../..\n",
			"sys/fs/cgroup/memory.max":  "-1",
			"sys/fs/cgroup/memory.high": "",
		}},
		// Of 4 GiB of address space, 1 GiB is mapped already, and a third of the rest is a reserve.
		"rlimit": {want: 2 << 30, files: map[string]string{
			"proc/7/limits": "Limit  Soft Limit  Hard Limit  Units\nMax data size  unlimited  unlimited  bytes\n" +
				"Max address space  4294967296  unlimited  bytes\n",
			"proc/7/status": "VmSize:\t1048576 kB\n",
		}},
	} {
		if got := newLimit(fakeRoot(t, test.files)).system(); got != test.want {
			t.Errorf("%s: got a limit of %d bytes, want %d", name, got, test.want)
		}
	}
}
