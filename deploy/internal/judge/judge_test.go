package judge

import (
	"path/filepath"
	"testing"
)

func TestTheJudgeFindsWorkBeyondTheLimit(t *testing.T) {
	for name, test := range map[string]struct {
		work    [][2]int // slot and fence
		holders int      // 0: wrong
	}{
		"one after the other":     {[][2]int{{0, 1}, {0, 1}, {0, 2}}, 2},
		"side by side":            {[][2]int{{1, 2}, {0, 1}, {1, 2}}, 2},
		"two in one slot":         {[][2]int{{0, 1}, {0, 2}, {0, 1}}, 0},
		"a late start":            {[][2]int{{0, 2}, {0, 1}}, 0},
		"a slot beyond the limit": {[][2]int{{2, 1}}, 0},
		"no work":                 {nil, 0},
	} {
		file := filepath.Join(t.TempDir(), "work")
		for _, w := range test.work {
			if err := Work(file, w[0], int64(w[1])); err != nil {
				t.Fatal(err)
			}
		}
		if holders, err := Check(file, 2); holders != test.holders || (err == nil) != (test.holders > 0) {
			t.Errorf("%s: got %d holders and the error %v, want %d holders and failed = %t",
				name, holders, err, test.holders, test.holders == 0)
		}
	}
}
