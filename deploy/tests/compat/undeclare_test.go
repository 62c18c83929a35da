package compat

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
)

// This tree undeclares three names, and then release 0.20 leads. It must keep their limits, holders and balances, and
// treats the names as created by their callers. When this tree leads again, only the untouched name is still ownerless.
func TestRelease020TreatsAnUndeclaredNameAsItsCallers(t *testing.T) {
	t.Parallel()
	release020 := released.V20.NeedProgram(t)
	const lock, sms, untouched = semaphores + "lock", semaphores + "sms", semaphores + "untouched"
	flags := newStore(t, "redis").flags()
	first := start(t, current, flags...)
	old := start(t, release020, flags...)
	for _, name := range []string{lock, untouched} {
		first.expect(201, "PUT "+name, "limit=1")
	}
	first.expect(200, "POST "+lock+"/acquire", "ttl=1h")
	first.expect(201, "PUT "+sms, `{"budgets":{"requests":{"rate":"1/366d","burst":3}}}`)
	first.expect(200, "POST "+sms+"/consume", "")
	for _, name := range []string{lock, sms, untouched} {
		first.expect(200, "POST "+name+"/undeclare", "").has(t, "declared=false")
	}
	expectDefiner := func(s *server, name, want string) {
		t.Helper()
		if got := run(t, 0, current, "get", name, "--url", s.url); !strings.Contains(got, "defined_by   "+want) {
			t.Errorf("got %q, want it to be defined by %s", got, want)
		}
	}
	expectDefiner(old, "lock", "nobody")

	first.kill()
	old.awaitLeading()
	next := start(t, current, flags...)
	for _, s := range []*server{old, next} {
		if got := run(t, 64, current, "undeclare", "lock", "--url", s.url); !strings.Contains(got, "upgrade_required") {
			t.Errorf("got %q, want upgrade_required", got)
		}
		expectDefiner(s, "lock", "its callers")
		s.expect(409, "POST "+lock+"/acquire", "limit=5").has(t, "kind=limit_mismatch")
		s.expect(423, "POST "+lock+"/acquire", "limit=1")
	}
	old.expect(200, "POST "+sms+"/consume", "rate=2/366d,burst=9").has(t, "budgets.requests.remaining=1")

	old.kill()
	next.awaitLeading()
	expectDefiner(next, "sms", "its callers")
	next.expect(200, "POST "+sms+"/consume", "").has(t, "budgets.requests.quota=2", "budgets.requests.remaining=0")
	expectDefiner(next, "untouched", "nobody")
	next.expect(200, "POST "+untouched+"/acquire", "limit=5")
	next.expect(200, "GET "+untouched, "").has(t, "definition.limit=5")
}
