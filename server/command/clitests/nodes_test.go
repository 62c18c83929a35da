package clitests

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// One of three Redis nodes dies and the other two restart empty, so only the leader's memory has the lease.
// Both servers report that they are unavailable (exit code 69), and the operator recovers through the follower.
func TestARecoveryThroughAFollowerKeepsTheFormerLeadersLeases(t *testing.T) {
	t.Parallel()
	a := redistest.Start(t)
	b := redistest.Start(t)
	c := redistest.Start(t)
	list := strings.Join([]string{a.Addr, b.Addr, c.Addr}, ",")
	leader := serve(t, "--redis", list)
	lease := strings.TrimSpace(mustRun(t, "acquire", "db", "--limit", "1", "--ttl", "1h", "--url", leader))
	follower := serve(t, "--redis", list)
	awaitExit(t, 0, "health", "--url", follower)
	a.Kill()
	b.Restart()
	c.Restart()
	for _, url := range []string{leader, follower} {
		advises := func(r result) bool {
			return r.code == 69 && strings.Contains(r.stderr, "`permitd nodes recover --without "+a.Addr+"`")
		}
		awaitResult(t, "health names the command that helps", advises, "health", "--url", url)
	}
	r := permitd(t, "", "nodes", "recover", "--without", a.Addr, "--yes", "--url", follower)
	if r.code != 0 || !strings.Contains(r.stderr, "permitd nodes resume") {
		t.Errorf("got the exit code %d and %q, want 0 and a warning of the pause", r.code, r.stderr)
	}
	awaitExit(t, 0, "renew", lease, "--url", follower)
}

func TestNodesPrintsTheServersWarningToStandardError(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"term":1,"quorum":1,"warning":"outdated data","items":[]}`)
	}))
	defer server.Close()

	r := permitd(t, "", "nodes", "--url", server.URL)

	r.expectStderr(t, "nodes", 0, "permitd: outdated data\n")
}

func TestNodesCountsTheServersUntilOneIsKilled(t *testing.T) {
	t.Parallel()
	node := redistest.Start(t)
	leader := serve(t, "--redis", node.Addr)
	process, follower := startServer(t, "--redis", node.Addr)
	awaitServers := func(url string, want int) {
		t.Helper()
		shown := func() string { return onTerminal(t, "nodes", "--url", url) }
		testenv.AwaitText(t, fmt.Sprint("servers connected: ", want), shown)
	}
	awaitServers(leader, 2)
	awaitServers(follower, 2)

	testenv.NoError(t, process.Process.Kill())

	awaitServers(leader, 1)
	if piped := mustRun(t, "nodes", "--url", leader); strings.Count(piped, "\n") != 1 {
		t.Errorf("a pipe got %q, want only the row of the node", piped)
	}
}
