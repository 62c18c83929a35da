package clitests

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// 1,001 leases are more than fit on one page of the API.
func TestHistoryListsAllPagesTheOldestFirst(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	for i := range 1001 {
		acquire := fmt.Sprintf("%s/v1/semaphores/db/acquire?limit=2000&ttl=1h&holder=job-%d", url, i)
		answer, err := testenv.HTTP.Post(acquire, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, answer.Body)
		_ = answer.Body.Close()
	}
	rows := strings.Split(strings.TrimSpace(mustRun(t, "history", "db", "--since", "1h", "--url", url)), "\n")
	if len(rows) != 1001 || !strings.Contains(rows[0], "\tjob-0\t") || !strings.Contains(rows[1000], "\tjob-1000\t") {
		t.Errorf("got %d rows from %q to %q, want 1001 from job-0 to job-1000", len(rows), rows[0], rows[len(rows)-1])
	}
}

func TestAnEmptyHistoryNamesTheTimesThatWereSearched(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	zone, _ := time.Date(2020, 3, 1, 3, 0, 0, 0, time.Local).Zone()
	for flags, want := range map[string]string{
		"":                      "",
		"--at 2020-03-01T03:00": " at 2020-03-01 03:00:00 " + zone,
		"--since 23:00 --until 2020-03-01T04:00": " since 2020-02-29 23:00:00 " +
			zone + " until 2020-03-01 04:00:00 " + zone,
	} {
		r := permitd(t, "", append([]string{"history", "db", "--url", url}, strings.Fields(flags)...)...)
		r.expectStderr(t, "history "+flags, 0, "No lease of db is on record"+want+".\n")
	}
}
