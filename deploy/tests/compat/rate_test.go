package compat

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
)

// This tree stores a rate that a request has named, and then release 0.19 leads. It must enforce that rate and its
// balance, and no request with a rate may pass it, whichever server the request reaches.
func TestRelease019EnforcesAStoredRateAndRefusesTheField(t *testing.T) {
	t.Parallel()
	release019 := released.V19.NeedProgram(t)
	const consume, rate = "POST " + semaphores + "sms/consume", "rate=1/366d,burst=3"
	flags := newStore(t, "redis").flags()
	first := start(t, current, flags...)
	old := start(t, release019, flags...)
	first.expect(200, consume, rate).has(t, "budgets.requests.remaining=2")
	old.expect(400, consume, rate).has(t, "field=rate")

	first.kill()
	old.awaitLeading()
	next := start(t, current, flags...)
	for _, name := range []string{"sms", "other"} {
		for _, verb := range []string{"acquire", "consume", "hold"} {
			line := "POST " + semaphores + name + "/" + verb
			old.expect(400, line, rate+"&limit=1").has(t, "field=rate")
			next.expect(409, line, rate+"&limit=1").has(t, "kind=upgrade_required")
		}
	}
	for url, want := range map[string]string{old.url: `unknown field "rate"`, next.url: "upgrade_required"} {
		for _, command := range []string{"acquire other", "consume other", "run other -c true"} {
			line := command + " --limit 1 --rate 5/h --url " + url
			if out := run(t, 64, current, strings.Fields(line)...); !strings.Contains(out, want) {
				t.Errorf("%s: got %q, want %q", line, out, want)
			}
		}
	}
	old.expect(404, "GET "+semaphores+"other", "")

	old.expect(200, consume, "").has(t, "budgets.requests.remaining=1")
	next.expect(200, consume, "").has(t, "budgets.requests.remaining=0")
	old.expect(429, consume, "")

	old.kill()
	next.awaitLeading()
	next.expect(429, consume, "rate=2/366d,burst=9").has(t, "budgets.requests.quota=2")
}

func TestRelease019OpensADataDirectoryWithARateFromARequest(t *testing.T) {
	t.Parallel()
	release019 := released.V19.NeedProgram(t)
	const consume = "POST " + semaphores + "sms/consume"
	data := t.TempDir()
	first := start(t, current, "--data", data)
	first.expect(200, consume, "rate=5/366d&limit=4")
	first.expect(200, consume, "rate=2/366d")
	first.kill()

	old := start(t, release019, "--data", data)
	old.expect(200, "GET "+semaphores+"sms", "").has(t, "declared=false", "definition.limit=4")
	old.expect(200, consume, "limit=4").has(t, "budgets.requests.quota=2", "budgets.requests.remaining=0")
	old.expect(429, consume, "")
}
