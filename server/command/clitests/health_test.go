package clitests

import (
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// Docker Swarm restarts a container that fails its check. In an outage of Redis, only the server remembers the leases.
func TestTheLivenessCheckFailsOnlyBeforeAServerWasReadyOrWithoutAnAnswer(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	redis := redistest.Start(t)
	redis.Kill()
	url := serve(t, "--redis", "redis://"+redis.Addr)
	permitd(t, "", "health", "--live", "--url", url).
		expectStderr(t, "before the server was ready", cli.ExitUnavailable, redis.Addr)

	redis.Restart()
	awaitExit(t, 0, "health", "--live", "--url", url)

	redis.Kill()
	awaitExit(t, cli.ExitUnavailable, "health", "--url", url)
	mustRun(t, "health", "--live", "--url", url)

	nobody := "http://" + testenv.Address(t)
	permitd(t, "", "health", "--live", "--url", nobody).
		expectStderr(t, "without a server", cli.ExitUnavailable, "refused")
}
