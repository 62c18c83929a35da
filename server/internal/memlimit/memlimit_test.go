package memlimit

import (
	"testing"
	"testing/fstest"
)

func TestTheLowestLimitOfTheSystemCounts(t *testing.T) {
	const own, groups, limits = "proc/self/cgroup", "sys/fs/cgroup/", "proc/self/limits"
	for name, test := range map[string]struct {
		files map[string]string
		want  int64
	}{
		"not Linux":           {nil, unlimited},
		"the machine":         {map[string]string{"proc/meminfo": "MemTotal:  4 kB\nMemFree: 1 kB\n", own: "0::/\n", groups + "memory.max": "max\n"}, 4096},
		"container":           {map[string]string{own: "0::/\n", groups + "memory.max": "500\n"}, 500},
		"parent slice":        {map[string]string{own: "0::/a/b\n", groups + "a/b/memory.max": "900\n", groups + "a/memory.high": "700\n"}, 700},
		"container in v1":     {map[string]string{own: "5:cpu:/x\n4:memory:/docker/1\n0::/\n", groups + "memory/memory.limit_in_bytes": "600\n"}, 600},
		"hidden parent in v1": {map[string]string{own: "4:memory:/x\n", groups + "memory/memory.stat": "rss 1\nhierarchical_memory_limit 400\n"}, 400},
		"garbage":             {map[string]string{own: "what\n0::/../..\n", groups + "memory.max": "-1", groups + "memory.high": ""}, unlimited},
		"rlimit": {map[string]string{
			limits:             "Max data size  unlimited  unlimited  bytes\nMax address space  4294967296  unlimited  bytes\n",
			"proc/self/status": "VmSize:\t1048576 kB\n",
		}, 2 << 30},
	} {
		root := fstest.MapFS{}
		for file, text := range test.files {
			root[file] = &fstest.MapFile{Data: []byte(text)}
		}
		if got := newLimit(root).system(); got != test.want {
			t.Errorf("%s: got a limit of %d bytes, want %d", name, got, test.want)
		}
	}
}
