//go:build unix

package runcmd

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	_ "github.com/permitd/permitd/engine/testenv" // It isolates the tests from the terminal.
)

func TestAReportAddsUpItsValidLines(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "report")
	for _, bad := range []string{"", "used tokens=null", "used tokens=-1", "used =1", "used tokens=9007199254740992", "backoff -1s", "backoff", "cost a=1"} {
		if err := os.WriteFile(path, []byte("\ufeffused tokens=5\r\n"+bad+"\nbackoff 20s\n backoff\t1s\nused tokens=1e3\nused tokens=2k\nused tokens=0"), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := readReport(path)
		if !cmp.Equal(got.used, map[string]int64{"tokens": 3005}) || got.backoff != 20*time.Second || strings.HasPrefix(fmt.Sprint(err), "line 2") != (bad != "") {
			t.Errorf("bad line %q: got %+v, %v; want 3005 tokens, a backoff of 20s, and an error in line 2 if it is bad",
				bad, got, err)
		}
	}
}
