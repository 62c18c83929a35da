package clitests

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// Containers on two hosts announce addresses that the other host cannot reach. Closed ports stand in for those.
func TestNodesWarnsOfAServerThatCannotReachItsLeader(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	redis := redistest.Start(t)
	first := serve(t, "--redis", redis.Addr, "--advertise", testenv.Address(t))
	awaitExit(t, 0, "health", "--url", first)
	second := serve(t, "--redis", redis.Addr, "--advertise", testenv.Address(t))

	// The second server takes over after a few seconds, and a check during that election sees no lasting fault.
	warns := func(r result) bool { return strings.Contains(r.stderr, " is not ready: no_leader: ") }
	r := awaitResult(t, "nodes warns", warns, "nodes", "--url", first+","+second)

	r.expectStderr(t, "nodes", 0, " is not ready: no_leader: ")
}

func TestAServerReachesALeaderThatAdvertisesAURL(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	address := testenv.Address(t)
	leader := serve(t, "--redis", redis.Addr, "--listen", address, "--advertise", "http://"+address+"/")
	awaitExit(t, 0, "health", "--url", leader)

	nodes := mustRun(t, "nodes", "--json", "--url", leader)

	expectContains(t, "the nodes", nodes, `"http://`+address+`"`)
	awaitExit(t, 0, "ls", "--url", serve(t, "--redis", redis.Addr))
}
