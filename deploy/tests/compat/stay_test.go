package compat

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
)

// pollOf is the form with which a job polls for db. Its stay outlasts the test.
func pollOf(job string) string { return "wait=0&stay=10m&ttl=1h&key=" + job }

// Two pollers have uncollected leases when a server of release 0.15 becomes the leader, and one of them comes back.
// When this tree leads again, that lease must count as in use, and the other must still wait for its poller.
func TestUncollectedLeasesSurviveFailoversToAndFromRelease015(t *testing.T) {
	t.Parallel()
	release015 := released.V15.NeedProgram(t)
	const acquire, leases = "POST " + semaphores + "db/acquire", "GET " + semaphores + "db/leases"
	flags := newStore(t, "redis").flags()
	first := start(t, current, flags...)
	holder := first.expect(200, acquire, "limit=2&permits=2&ttl=1h")
	first.expect(423, acquire, pollOf("early")).has(t, "stay_ms=600000", "ahead=0")
	first.expect(423, acquire, pollOf("late")).has(t, "stay_ms=600000", "ahead=1")
	first.expect(200, "POST /v1/release", "lease="+holder.text("lease"))

	old := start(t, release015, flags...)
	first.kill()
	old.awaitLeading()
	next := start(t, current, flags...)
	old.expect(400, acquire, pollOf("early")).has(t, "field=stay")
	early := next.expect(200, acquire, pollOf("early"))
	next.expect(423, acquire, pollOf("third")).has(t, "in_use=2", "stay_ms=<nil>", "ahead_total=<nil>")
	for _, url := range []string{old.url, next.url} {
		for _, command := range []string{"acquire db", "run db -c true"} {
			line := command + " --key third --wait 0 --stay 10m --ttl 1h --url " + url
			out := run(t, 75, current, strings.Fields(line)...)
			if !strings.Contains(out, "stay is ignored") {
				t.Errorf("%s: got %q, want a warning that stay is ignored", line, out)
			}
		}
	}

	old.kill()
	next.awaitLeading()
	next.expect(200, leases, "").has(t,
		"items.0.id="+early.text("id"), "items.0.uncollected=<nil>", "items.1.uncollected=true")
	next.expect(200, "POST "+semaphores+"db/leases/"+early.text("id")+"/revoke", "").has(t, "revoked=true")
	next.expect(200, acquire, pollOf("late"))
	next.expect(423, acquire, pollOf("third")).has(t, "in_use=2", "stay_ms=600000", "ahead_total=0")
}
