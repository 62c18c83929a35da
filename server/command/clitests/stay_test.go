package clitests

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// polling has the flags with which the job of this name asks for its turn. Its stay outlasts the test.
func polling(job, url string) []string {
	return []string{"--key", job, "--holder", job, "--wait", "0", "--stay", "10m", "--ttl", "1h", "--url", url}
}

func TestAcquireAndRunPollForTheirTurnsAndAnOperatorSeesIt(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "sh")
	url := serve(t, "--data", inMemory)
	run := func(args ...string) string { return mustRun(t, append(args, "--url", url)...) }
	pollWithAcquire := append([]string{"acquire", "db"}, polling("first", url)...)
	pollWithRun := append([]string{"run", "db", "-c", "echo working"}, polling("second", url)...)
	lease := strings.TrimSpace(run("acquire", "db", "--limit", "1", "--ttl", "1h"))

	permitd(t, "", pollWithAcquire...).expectStderr(t, "acquire", cli.ExitNoPermit, "stays in the queue with 0 ahead")
	permitd(t, "", pollWithRun...).expectStderr(t, "run", cli.ExitNoPermit, "stays in the queue with 1 ahead")
	expectContains(t, "queue", run("queue", "db"), "\tfirst\t", "\tsecond\t", "\tpolls\t")

	run("release", lease)
	expectContains(t, "ps", run("ps", "db"), "\tfirst\t", "(uncollected)")
	expectContains(t, "why", run("why", "second"), "first polls, and has not collected its lease yet.")
	expectContains(t, "get", strings.Join(strings.Fields(run("get", "db")), " "), " uncollected 1 ")
	permitd(t, "", pollWithRun...).expectStderr(t, "run before its turn", cli.ExitNoPermit, " (uncollected)\n")

	lease = strings.TrimSpace(mustRun(t, pollWithAcquire...))
	expectAbsent(t, "ps", run("ps", "db"), "uncollected")
	expectAbsent(t, "get", run("get", "db"), "uncollected")
	expectAbsent(t, "run behind a holder", permitd(t, "", pollWithRun...).stderr, "uncollected")
	run("release", lease)
	permitd(t, "", pollWithRun...).expectOutput(t, "run in its turn", 0, "working")
	permitd(t, "", pollWithRun...).expectStderr(t, "run after its job", cli.ExitLost, "lease_released")
}

// A timeout normally cancels the request, which would cost a poller its place with each call.
func TestARunThatTimesOutStaysInTheQueue(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	mustRun(t, "acquire", "db", "--limit", "1", "--ttl", "1h", "--url", url)

	// This test is about time. On a busy machine the timeout can come before the server's answer, so it tries again.
	stays := func(r result) bool { return strings.Contains(r.stderr, "stays in the queue") }
	awaitResult(t, "run stays in the queue", stays,
		"run", "db", "-c", "true", "--key", "job", "--timeout", "1s", "--stay", "10m", "--ttl", "1h", "--url", url)

	expectContains(t, "queue", mustRun(t, "queue", "db", "--url", url), "\tpolls\t")
}

func TestAStayThatCannotWorkIsRefusedWithAdvice(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRun(t, "create", "db", "1", "--url", url)
	for line, advice := range map[string]string{
		"acquire db --stay 10s":                      "--stay needs a --key",
		"run db -c true --stay 10s":                  "--stay needs a --key",
		"acquire db --key k --stay 2m":               "send a ttl of 2m0s or more",
		"run db -c true --key k --stay 11m --ttl 1h": "poll more often",
		"acquire db --key k --stay=-1s":              "must not be negative",
		"acquire db=all_free --key k --stay 10s":     "ask for a number of permits",
	} {
		permitd(t, "", strings.Fields(line+" --url "+url)...).expectStderr(t, line, cli.ExitUsage, advice)
	}
}
