package clitests

import (
	"strings"
	"testing"
)

// permitd queue lists the queue of a semaphore. A poller is a caller that repeats a short acquire with the same --key.
// It keeps its place, and the ID in the last column keeps naming it. Each unsuccessful poll exits with 75.

func TestTheQueueShowsTenantsAndCosts(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRun(t, "create", "llm", "1", "--share-by", "tenant", "--budget", "tokens=100/1m", "--url", url)
	lease := strings.TrimSpace(mustRun(t, "acquire", "llm", "--ttl", "1h", "--url", url))
	done := make(chan result)
	go func() {
		done <- permitd(t, "", "acquire", "llm", "--attr", "tenant=acme",
			"--cost", "tokens=7", "--wait", "5m", "--url", url)
	}()
	awaitOutput(t, "\twaits\tacme\ttokens=7\tllm\t", "queue", "llm", "--url", url)
	mustRun(t, "release", lease, "--url", url)
	(<-done).expectCode(t, "the waiter", 0)
}

func TestTheIDInTheQueueNamesAPollerToPromoteAndRevoke(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	run := func(args ...string) string { return mustRun(t, append(args, "--url", url)...) }
	poll := func() {
		r := permitd(t, "", "acquire", "db", "--key", "k", "--holder", "poller", "--wait", "1ms", "--url", url)
		r.expectCode(t, "a poll", 75)
	}
	run("acquire", "db", "--limit", "1", "--ttl", "1h", "--holder", "backup")
	poll()
	poll()
	row := strings.Split(strings.TrimSpace(run("queue", "db")), "\t")
	id := row[len(row)-1]

	poll()
	expectContains(t, "why", run("why", "poller"), "`permitd promote db "+id+"`", "`permitd revoke db "+id+"`")
	expectContains(t, "the completion", mustRun(t, "__complete", "promote", "--url", url, "db", ""), id+"\tpoller\n")
	expectContains(t, "promote", run("promote", "db", id), "Promoted poller.\n",
		"An operator has promoted it.", "is held by backup")

	poll()
	expectContains(t, "queue --json", run("queue", "db", "--json"), `"first_id": "`+id, `"promoted": true`)
	got := strings.Split(strings.TrimSpace(run("queue", "db")), "\t")
	if len(got) != 11 || got[4] != "0" || got[10] != id {
		t.Errorf("line: got %q, want 11 columns with the priority 0 and the id %s", got, id)
	}

	run("revoke", "db", id, "--yes")
	expectRun(t, 64, "no request with the id "+id+" waits for db", "", "promote", "db", id, "--url", url)
}

func TestTheIDInTheQueueStillBreaksTheLeaseOfAPoller(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	poll := []string{"acquire", "db", "--key", "k", "--wait", "1ms", "--ttl", "1h", "--url", url}
	lease := mustRun(t, "acquire", "db", "--limit", "1", "--ttl", "1h", "--url", url)
	permitd(t, "", poll...).expectCode(t, "a poll", 75)
	row := strings.Fields(mustRun(t, "queue", "db", "--url", url))
	mustRun(t, "release", strings.TrimSpace(lease), "--url", url)
	mustRun(t, poll...)
	mustRun(t, "break", "db", row[len(row)-1], "--yes", "--url", url)
	expectEqual(t, "the leases", mustRun(t, "ps", "db", "--url", url), "")
}
