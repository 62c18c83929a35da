//go:build unix

package localnode_test

import (
	"errors"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// TestAFullDiskIsNamedAndDoesNoHarm limits the size of files, which ends writes as a full disk does. The limit is the process's, so
// the test runs in one of its own.
func TestAFullDiskIsNamedAndDoesNoHarm(t *testing.T) {
	if os.Getenv("LOCALNODE_FULL") == "" {
		t.Setenv("LOCALNODE_FULL", "1")
		if out, err := testenv.Command(os.Args[0], "-test.run", "^"+t.Name()+"$").CombinedOutput(); err != nil {
			t.Fatalf("the test failed in its own process: %v\n%s", err, out)
		}
		return
	}
	signal.Ignore(syscall.SIGXFSZ)
	defer signal.Reset(syscall.SIGXFSZ)
	var room syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_FSIZE, &room); err != nil {
		t.Fatal(err)
	}
	limit := func(to uint64) {
		t.Helper()
		if err := syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: to, Max: room.Max}); err != nil {
			t.Fatal(err)
		}
	}
	defer limit(room.Cur)

	dir := t.TempDir()
	n := open(t, dir)
	conn, p, err := filled(t.Context(), n)
	if err != nil {
		t.Fatal(err)
	}
	written := 0
	for _, size := range []uint64{100_000, 300_000, 1_000_001, 3_000_000} {
		limit(size)
		for range 3 { // it does not get worse
			err := fill(t.Context(), conn, p, written, func(i int) { written = i })
			if !errors.Is(err, quorum.ErrUnwritable) || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), "full") {
				t.Fatalf("with room for %d bytes: %v, want an ErrUnwritable that says 'full' and names %s",
					size, err, dir)
			}
			has(t, n, p, written)
		}
	}
	limit(room.Cur)
	before := written
	_ = fill(t.Context(), conn, p, written, func(i int) {
		written = i
		if i == before+100 {
			_ = n.Close() // ends it
		}
	})
	n = open(t, dir)
	if conn, err = n.Connect(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.Term++
	if _, err := conn.Promise(t.Context(), p, clusterOfOne); err != nil {
		t.Fatal(err)
	}
	has(t, n, p, before+100)
}
