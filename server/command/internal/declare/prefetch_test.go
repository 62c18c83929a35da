package declare

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/client/permitdtest"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// An import has the server validate each entry with a PUT. It sends several of those at the same time,
// and must still report in the order of the entries.

// throughGateway returns a client of a new server. The gateway answers the n-th PUT with 429 unless admit(n) lets it
// pass.
func throughGateway(t *testing.T, admit func(n int64) bool) (_ *client.Client, puts *atomic.Int64) {
	puts = new(atomic.Int64)
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(permitdtest.Start(t).URL)))
	gateway := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut && !admit(puts.Add(1)) {
			w.WriteHeader(http.StatusTooManyRequests)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(gateway.Close)
	c := must(client.New(client.Config{URL: gateway.URL}))
	t.Cleanup(c.Close)
	return c, puts
}

// expectReportInOrder imports 40 entries, which are invalid and doubtful by turns.
func expectReportInOrder(t *testing.T, c *client.Client) {
	t.Helper()
	file := []string{"semaphores:"}
	var warnings, problems, got []string
	for i := range 20 {
		file = append(file, fmt.Sprintf("  s%02da: {limit: 2000000}", i))
		problems = append(problems,
			fmt.Sprintf("line %d: s%02da: invalid_definition: limit: must be 1 to 1000000", len(file), i))
		file = append(file, fmt.Sprintf("  s%02db: {limit: 1, max_waiters: 0}", i))
		warnings = append(warnings,
			fmt.Sprintf("line %d: s%02db: max_waiters is 0, which does not mean none: it gets its default",
				len(file), i))
	}
	note := func(line string) { got = append(got, line) }
	im := Importer{Report: note, Warn: note}
	err := im.Import(t.Context(), c, must(Read([]byte(strings.Join(file, "\n")), noFiles, nil)))
	got = append(got, strings.Split(fmt.Sprint(err), "\n")...)
	if diff := cmp.Diff(append(warnings, problems...), got); diff != "" {
		t.Errorf("report (-want +got):\n%s", diff)
	}
}

func TestEntriesAreCheckedSideBySideAndReportedInOrder(t *testing.T) {
	t.Parallel()
	waiting, release := context.WithTimeout(t.Context(), testenv.Patience)
	defer release()
	c, puts := throughGateway(t, func(n int64) bool {
		if n == 40 {
			release()
		}
		if n < cli.ConcurrentCalls { // The first entries are answered last.
			<-waiting.Done()
		}
		return true
	})
	expectReportInOrder(t, c)
	if got := puts.Load(); got != 40 {
		t.Errorf("got %d PUTs, want 40", got)
	}
	if err := waiting.Err(); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the last entry to overtake the first", err)
	}
}

func TestAnImportGoesOnAfterAGatewayRefusesItsBurst(t *testing.T) {
	t.Parallel()
	c, _ := throughGateway(t, func(n int64) bool { return n != 3 })
	expectReportInOrder(t, c)
}

func TestAListWithModulesOfItsFileIsCheckedOnce(t *testing.T) {
	t.Parallel()
	c, puts := throughGateway(t, func(int64) bool { return true })

	got := runImport(t, c, Importer{DryRun: true}, fileOf(listCommit(1)))

	const modules, entries = 2, 1
	if got.err != "" || puts.Load() != modules+entries {
		t.Errorf("got %+v and %d PUTs, want no error and %d", got, puts.Load(), modules+entries)
	}
}

// The gateway holds the first write back until the last has arrived, and in one case also refuses a write once.
func TestEntriesAreWrittenSideBySideAndReportedInOrder(t *testing.T) {
	t.Parallel()
	const entries = 20
	for name, refused := range map[string]int64{"all are admitted": 0, "one is refused": 2 * entries} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			waiting, release := context.WithTimeout(t.Context(), testenv.Patience)
			defer release()
			c, _ := throughGateway(t, func(n int64) bool {
				switch n { // The first PUT of each entry only validates it.
				case entries + 1:
					<-waiting.Done()
				case 2 * entries:
					release()
				}
				return n != refused
			})
			file := "semaphores:\n"
			var want, got []string
			for i := range entries {
				file += fmt.Sprintf("  s%02d: {limit: 1}\n", i)
				want = append(want, fmt.Sprintf("declared s%02d", i))
			}
			note := func(line string) { got = append(got, line) }
			im := Importer{Report: note, Warn: note}

			testenv.NoError(t, im.Import(t.Context(), c, must(Read([]byte(file), noFiles, nil))))

			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("report (-want +got):\n%s", diff)
			}
			if err := waiting.Err(); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want the last write to overtake the first", err)
			}
		})
	}
}
