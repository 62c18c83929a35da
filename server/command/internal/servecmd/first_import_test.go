package servecmd

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCallersWaitForTheFirstImportForAtMostTenSeconds(t *testing.T) {
	for name, c := range map[string]struct {
		firstStart       bool
		importTime, want time.Duration
	}{
		"a later start":  {importTime: time.Hour, want: 0},
		"a quick import": {firstStart: true, importTime: time.Second, want: time.Second},
		"a slow import":  {firstStart: true, importTime: time.Hour, want: 10 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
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
