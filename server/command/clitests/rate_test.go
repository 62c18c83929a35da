package clitests

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

func TestTheCommandsNameARate(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for _, step := range []struct {
		line string
		code int
		text string
	}{
		{"consume sms --rate 2/day", 0, ""},
		{"acquire sms --rate 9/day", 0, ""},
		{"consume sms", cli.ExitNoPermit, `too little left in its budget "requests"`},
		{"consume sms --rate 9", cli.ExitUsage, "rate must be a positive amount per duration"},
		{"consume sms mails --rate 9/day", cli.ExitUsage, "is for one semaphore"},
		{"run sms --rate 9/day --reentrant -c true", cli.ExitUsage, "cannot be combined with --rate"},
		{"template put sms* 5 --observe-only", 0, "the rate of sms"},
		{"template delete sms* --yes", 0, ""},

		{"consume mails --rate 1/day", 0, ""},
		{"edit mails --rate=", 0, "mails is declared now"},
		{"consume mails --rate 1/day", 0, ""},
		{"consume mails --rate 1/day", cli.ExitNoPermit, "too little left"},
	} {
		expectRun(t, step.code, step.text, "", strings.Fields(step.line+" --url "+url)...)
	}
}

func TestExportAndPruneTreatARateOfCallersAsTheirLimit(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "consume sms --rate 1/day", "create other 1")
	file := mustRun(t, "export", "--url", url)
	expectAbsent(t, "the export", file, "sms")
	expectContains(t, "the export with --all", mustRun(t, "export", "--all", "--url", url), "sms", "rate: 1/24h")

	expectRun(t, 0, "", file, "import", "-", "--prune", "--url", url)
	expectRun(t, cli.ExitNoPermit, "too little left", "", "consume", "sms", "--url", url)
}

func TestTheProxyNamesARate(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	upstream := newCountingService(t, 9).url
	const common = "proxy --rate 2/day --wait 0 --unavailable-after 1m --listen 127.0.0.1:0 --url "
	for _, args := range []string{"a --upstream " + upstream, "b --forward-auth", "list --forward-auth --rate 9/h"} {
		proxy := startAndReadURL(t, newProcess(t, strings.Fields(common+url+" "+args)...))
		var statuses []int
		for range 3 {
			r, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, proxy, nil)
			r.Header = http.Header{
				"X-Forwarded-Method": {"GET"}, "X-Forwarded-Uri": {"/"}, "X-Forwarded-For": {"192.0.2.1"},
			}
			response, err := testenv.HTTP.Do(r)
			testenv.NoError(t, err)
			_ = response.Body.Close()
			statuses = append(statuses, response.StatusCode)
		}
		expectEqual(t, args, fmt.Sprint(statuses), "[200 200 429]")
	}
	for args, want := range map[string]string{
		"c --name-by path":  "--name-by cannot be combined with --rate",
		"c d":               "--rate is for one semaphore",
		"c --rate 2":        "rate must be a positive amount per duration",
		"c --rate 2/400day": "366d",
		"c --rate 2/h;":     "empty item",
	} {
		expectRun(t, cli.ExitUsage, want, "", strings.Fields(common+url+" --forward-auth "+args)...)
	}
}

func TestAFileWithAGuessedRateGetsTheCause(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const advised = "budgets: {requests: {rate: 10/s, burst: 3}}"
	for definition, want := range map[string]string{
		`budgets: {a: {rate: "1,000/h"}}`:         `without a thousands separator, such as "1000/h"`,
		`budgets: {a: {rate: 1 000/h}}`:           `without a thousands separator, such as "1000/h"`,
		`budgets: {a: {rate: 1,000/h}}`:           "write 1000 and not 1,000",
		`budgets: {a: {rate: 10}}`:                "the duration is missing",
		`budgets: {a: {rate: 5/s;}}`:              "empty item",
		`budgets: {a: {rate: 5/m;9/60s}}`:         "two rates for the period 1m",
		`budgets: {a: {rate: 5/s;9/m, burst: 2}}`: "a burst follows its rate",
		`budgets: {a: {rate: "5/s;9/m,zone=2"}}`:  "takes only a burst",
		`budgets: {a: {rate: "5/s,burst=3"}}`:     "the burst is a field beside it",
		`rate: 5/s`:                               advised,
		`limit: 5/s`:                              advised,
		`burst: 3`:                                advised,
	} {
		expectRun(t, cli.ExitData, want, "semaphores: {new: {"+definition+"}}", "import", "-", "--url", url)
	}
	expectRun(t, 0, "", "semaphores: {new: {"+advised+"}}", "import", "-", "--url", url)
}

// A script computes these durations from a deadline that has passed.
func TestANegativeDurationIsRefusedUnlessZeroDoesWhatWasMeant(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	lease := strings.TrimSpace(mustRun(t, "acquire", "db", "--limit", "1", "--ttl", "0", "--url", url))
	for _, step := range []struct {
		line string
		code int
		text string
	}{
		{"acquire other --limit 1 --ttl -5s", cli.ExitUsage, "--ttl must not be negative"},
		{"acquire other --limit 1 --ttl -1ns", cli.ExitUsage, "--ttl must not be negative"},
		{"run other --limit 1 --ttl -5s -c true", cli.ExitUsage, "--ttl must not be negative"},
		{"renew " + lease + " --ttl -5s", cli.ExitUsage, "--ttl must not be negative"},
		{"token new anna --ttl -5s", cli.ExitUsage, "--ttl must not be negative"},
		{"watch --every -1s", cli.ExitUsage, "--every must not be negative"},
		{"acquire db --wait -1h", cli.ExitNoPermit, "--wait is negative"},
		{"release " + lease + " --backoff -5s", 0, "--backoff is negative"},
		{"acquire db --wait -1h", 0, "--wait is negative"},
	} {
		expectRun(t, step.code, step.text, "", strings.Fields(step.line+" --url "+url)...)
	}
}
