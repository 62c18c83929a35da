package servecmd

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func TestCallersWaitForTheFirstImportForAtMostTenSeconds(t *testing.T) {
	for name, c := range map[string]struct {
		firstStart       bool
		importTime, want time.Duration
	}{
		"a later start":  {false, time.Hour, 0},
		"a quick import": {true, time.Second, time.Second},
		"a slow import":  {true, time.Hour, 10 * time.Second},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			var first firstImport
			if c.firstStart {
				first.begin()
			}
			time.AfterFunc(c.importTime, first.end)
			began := time.Now()

			first.wait(t.Context())

			if got := time.Since(began); got != c.want {
				t.Errorf("%s: waited for %v, want %v", name, got, c.want)
			}
		})
	}
}
