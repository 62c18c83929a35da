package command

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/testenv"
)

func TestATimeOfDayIsTheLastOneInTheLocalZone(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 3, 1, 9, 0, 0, 0, time.FixedZone("", 2*3600))
	for text, want := range map[string]string{
		"03:00": "03-01 01:00:00", "3:00": "03-01 01:00:00", "23:15:07": "02-28 21:15:07", "2h": "03-01 05:00:00", "2026-02-03": "02-02 22:00:00",
		"2026-02-03 03:00": "02-03 01:00:00", "2026-02-03T03:00:00-05:00": "02-03 08:00:00",
		"": "", "3": "", "25:00": "", "-2h": "", "2026-02-30": "", "night": "",
	} {
		got, err := parsePastTime(text, now)
		if (err != nil) != (want == "") || err == nil && got.UTC().Format("01-02 15:04:05") != want {
			t.Errorf("%q: %v, %v; want %s", text, got, err, want)
		}
	}
}

func TestHistoryListsAllPagesTheOldestFirst(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for i := range 1001 {
		answer, err := testenv.HTTP.Post(fmt.Sprintf("%s/v1/semaphores/db/acquire?limit=2000&ttl=1h&holder=job-%d", url, i), "", nil)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.Copy(io.Discard, answer.Body)
		_ = answer.Body.Close()
	}
	rows := strings.Split(strings.TrimSpace(ok(t, "history", "db", "--since", "1h", "--url", url)), "\n")
	if len(rows) != 1001 || !strings.Contains(rows[0], "\tjob-0\t") || !strings.Contains(rows[1000], "\tjob-1000\t") {
		t.Errorf("got %d rows from %q to %q, want 1001 from job-0 to job-1000", len(rows), rows[0], rows[len(rows)-1])
	}
}

func TestAnEmptyHistoryNamesTheTimesThatWereSearched(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	zone, _ := time.Date(2020, 3, 1, 3, 0, 0, 0, time.Local).Zone()
	for flags, want := range map[string]string{
		"":                                       "",
		"--at 2020-03-01T03:00":                  " at 2020-03-01 03:00:00 " + zone,
		"--since 23:00 --until 2020-03-01T04:00": " since 2020-02-29 23:00:00 " + zone + " until 2020-03-01 04:00:00 " + zone,
	} {
		r := permitd(t, "", append([]string{"history", "db", "--url", url}, strings.Fields(flags)...)...)
		r.expectStderr(t, "history "+flags, 0, "No lease of db is on record"+want+".\n")
	}
}

func TestNoLineWaitsForABlockedLog(t *testing.T) {
	t.Parallel()
	out, in := io.Pipe()
	defer func() { _ = in.Close() }()
	s := &serveOptions{logFormat: "json"}
	queue := &logQueue{to: in, logger: s.logger}
	log := s.logger(queue)
	const logged = 3 * logQueueMax
	for range logged {
		log.Info("x", "took", time.Second)
	}
	lines := &buffer{}
	go func() { _, _ = io.Copy(lines, out) }()
	testenv.AwaitText(t, `were dropped","count":`, lines.String)
	kept := logged - int(queue.dropped.Load())
	if kept < logQueueMax {
		t.Errorf("%d lines were kept, want at least %d", kept, logQueueMax)
	}
	testenv.AwaitEqual(t, "each line is written or counted", kept, func() int {
		return strings.Count(lines.String(), `"msg":"x","took":"1s"}`)
	})
}
