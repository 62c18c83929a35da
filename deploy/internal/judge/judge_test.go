package judge

import (
	"path/filepath"
	"testing"
)

func TestTheJudgeFindsWorkBeyondTheLimit(t *testing.T) {
	const limit = 2
	type step struct{ slot, fence int }
	for name, test := range map[string]struct {
		work    []step
		holders int // It is 0 if the judge must object.
	}{
		"one after the other":     {[]step{{0, 1}, {0, 1}, {0, 2}}, 2},
		"side by side":            {[]step{{1, 2}, {0, 1}, {1, 2}}, 2},
		"two in one slot":         {[]step{{0, 1}, {0, 2}, {0, 1}}, 0},
		"a late start":            {[]step{{0, 2}, {0, 1}}, 0},
		"a slot beyond the limit": {[]step{{2, 1}}, 0},
		"no work":                 {nil, 0},
	} {
		file := filepath.Join(t.TempDir(), "work")
		for _, w := range test.work {
			if err := Work(file, w.slot, int64(w.fence)); err != nil {
				t.Fatal(err)
			}
		}
		if holders, err := Check(file, limit); holders != test.holders || (err == nil) != (test.holders > 0) {
			t.Errorf("%s: got %d holders and the error %v, want %d holders and failed = %t",
				name, holders, err, test.holders, test.holders == 0)
		}
	}
}
