package compat

import (
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// Format 1 is that of release 0.1. The migration is refused while the old server runs, and on Redis also until the
// operator confirms its end. Then it is interrupted several times, and must still bring all data over.
func TestFormat1IsMigratedOnlyWhenItsServersAreStoppedAndStaysUntouched(t *testing.T) {
	release01 := released.Format1.NeedProgram(t)
	eachStore(t, func(t *testing.T, kind string) {
		data := newStore(t, kind)
		refuses := func(advice string, flags ...string) {
			t.Helper()
			if out := run(t, 78, current, append(flags, "--listen=127.0.0.1:0")...); !strings.Contains(out, advice) {
				t.Errorf("no %q in\n%s", advice, out)
			}
		}
		old := start(t, release01, data.flags()...)
		a := populate(old, released.Format1)
		refuses("still running", data.flags(oldServersStopped)...)
		old.kill()
		if kind == "redis" {
			refuses(oldServersStopped, data.flags()...)
		}

		before := data.dump(t)
		interruptMigration(t, data)
		written := 0 // nodes that have the new state
		for _, node := range data.clients {
			if node.HExists(t.Context(), "permitd:state", "leader").Val() {
				written++
			}
		}
		s := start(t, current, data.flags(oldServersStopped)...)
		if written == 1 { // one of three looks like a loss of data
			s.expect(200, "POST /v1/nodes/resume", "reason=killed")
		}
		verify(s, 1, a)

		after := data.dump(t)
		for name, content := range before {
			// Release 0.1 has none of these. A server that reads slowly writes the key reload as its heartbeat, also if
			// it then refuses.
			ours := strings.HasPrefix(name, "permitd.") || strings.HasSuffix(name, ":state") ||
				strings.HasSuffix(name, ":reload")
			if !ours && !reflect.DeepEqual(content, after[name]) {
				t.Errorf("%s was changed", name)
			}
		}
	})
}

// interruptMigration kills three servers during their start, and a fourth right after it has read the old data.
func interruptMigration(t *testing.T, data *store) {
	s := launch.NewServer(t)
	for _, lifetime := range []time.Duration{0, 10 * time.Millisecond, 20 * time.Millisecond} {
		s.Start(current, data.flags(oldServersStopped)...)
		time.Sleep(lifetime)
		s.Kill()
	}
	s.Start(current, data.flags(oldServersStopped)...)
	defer s.Kill()
	// AwaitLog would look too rarely to catch the server before its first write.
	hasRead := regexp.MustCompile("migrating|msg=ready")
	deadline := time.Now().Add(waitTimeout)
	for !hasRead.MatchString(s.Log()) {
		if time.Now().After(deadline) {
			t.Fatal("the server does not read the old data")
		}
		time.Sleep(200 * time.Microsecond)
	}
}

// Node 1 is emptied and refilled. Node 0 then misses a release and a new limit. The migration must take the newer data.
func TestFormat1IsMigratedFromNodesThatDisagree(t *testing.T) {
	t.Parallel()
	release01 := released.Format1.NeedProgram(t)
	data := newStore(t, "redis")
	old := start(t, release01, data.flags()...)
	stale := old.expect(200, "POST "+semaphores+"stale/acquire", "create=1&ttl=0")
	testenv.NoError(t, data.clients[1].FlushAll(t.Context()).Err())
	testenv.Await(t, "the emptied node is refilled in a new era", func() (document, bool) {
		nodes := old.expect(200, "GET /v1/nodes", "")
		return nodes, nodes.number("items.1.era") > nodes.number("items.0.era") && nodes.text("items.1.state") == "up"
	})
	data.nodes[0].Stop()
	old.expect(200, "POST "+semaphores+"stale/release", "lease="+stale.text("lease"))
	old.expect(200, "PATCH "+semaphores+"stale", "limit=4")
	a := populate(old, released.Format1)
	old.kill()
	data.nodes[0].Restart()

	s := start(t, current, data.flags(oldServersStopped)...)
	s.expect(200, "GET "+semaphores+"stale", "").has(t, "definition.limit=4", "status.in_use=0")
	verify(s, 1, a)
}

// Two of three nodes are emptied before the migration. The lease survives on the third, but the free permit of db must
// not be granted.
func TestGrantsPauseIfMostNodesOfFormat1MayHaveLostLeases(t *testing.T) {
	t.Parallel()
	release01 := released.Format1.NeedProgram(t)
	data := newStore(t, "redis")
	old := start(t, release01, data.flags()...)
	lease := old.expect(200, "POST "+semaphores+"db/acquire", "create=2&ttl=1h")
	testenv.Await(t, "the last node has the lease", func() ([]string, bool) {
		keys := data.clients[2].Keys(t.Context(), "permitd:sem:*").Val()
		if len(keys) != 1 {
			return keys, false
		}
		state := data.clients[2].HGet(t.Context(), keys[0], "state").Val()
		return keys, strings.Contains(state, " 3600000000 ") // That is the TTL in microseconds.
	})
	old.kill()
	for _, client := range data.clients[:2] {
		testenv.NoError(t, client.FlushAll(t.Context()).Err())
	}
	s := start(t, current, data.flags(oldServersStopped)...)
	s.expect(423, "POST "+semaphores+"db/acquire", "wait=0").has(t, "in_use=1")
	s.expect(200, "POST "+semaphores+"db/renew", "lease="+lease.text("lease"))
}
