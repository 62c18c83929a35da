package clitests

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// redisHost is a machine with one server and a Redis that saves as it does by default.
type redisHost struct {
	redis  *redistest.Server
	server *exec.Cmd
	url    string
}

// startRedisHost starts both, and spends 600 of the monthly 1,000 of the semaphore api.
func startRedisHost(t *testing.T) *redisHost {
	m := &redisHost{redis: redistest.Start(t, "--save", "3600 1 300 100 60 10000")}
	m.startServer(t)
	mustRunAll(t, m.url, "create api --quota calls=1000/month", "create fast --rate 1000/s", "consume api --cost calls=600")
	return m
}

func (m *redisHost) startServer(t *testing.T) {
	t.Helper()
	m.server, m.url = startServer(t, "--redis", m.redis.Addr)
	awaitExit(t, 0, "health", "--url", m.url)
}

// reboot stops the server and then Redis, and starts both again. redisArgs are for that start of Redis.
func (m *redisHost) reboot(t *testing.T, redisArgs ...string) {
	t.Helper()
	testenv.NoError(t, m.server.Process.Signal(syscall.SIGTERM))
	testenv.NoError(t, m.server.Wait())
	m.redis.Stop()
	m.redis.Restart(redisArgs...)
	m.startServer(t)
}

func TestRedisWithItsDefaultsKeepsAQuotaThroughACleanReboot(t *testing.T) {
	t.Parallel()
	m := startRedisHost(t)

	m.reboot(t)

	mustRunAll(t, m.url, "consume api --cost calls=400 --wait 1m")
	if r := permitd(t, "", "consume", "api", "--cost", "calls=1", "--url", m.url); !strings.Contains(r.stderr, "too little left") {
		t.Errorf("the 1,001st call: got %+v, want it refused by the quota", r)
	}
}

func TestRedisThatSavesSlowlyAfterARebootIsNamedAsTheCauseOfTheWait(t *testing.T) {
	t.Parallel()
	m := startRedisHost(t)

	m.reboot(t, "--rdb-key-save-delay", "2000000000")
	m.redis.Do("CONFIG", "SET", "save", "")
	t.Cleanup(func() { m.redis.Do("FLUSHALL") }) // This ends Redis's child process, and without "save" starts no other.

	const cause = "until Redis has saved"
	for _, command := range []string{"nodes", "health", "why api", "get api", "consume api --cost calls=1"} {
		r := permitd(t, "", append(strings.Fields(command), "--url", m.url)...)
		expectContains(t, command, r.out+r.stderr, cause)
	}
	expectContains(t, "ls", permitd(t, "", "ls", "api", "--url", m.url).out, "no grants until Redis has saved")
	mustRunAll(t, m.url, "consume fast", "nodes resume --yes", "consume api --cost calls=400")
}

func TestRedisThatCrashesWithItsServerPausesOnlyLimits(t *testing.T) {
	t.Parallel()
	m := startRedisHost(t)
	m.redis.Do("SAVE")
	mustRunAll(t, m.url, "acquire lock --limit 1")

	testenv.NoError(t, m.server.Process.Kill())
	m.redis.Restart()
	m.startServer(t)

	acquire := permitd(t, "", "acquire", "lock", "--limit", "1", "--wait", "0", "--url", m.url)
	mustRunAll(t, m.url, "consume fast --wait 5s")
	health := permitd(t, "", "health", "--url", m.url)
	expectContains(t, "acquire", acquire.stderr, "earlier leases must end first")
	expectContains(t, "health", health.stderr, "permitd: semaphores with a limit grant nothing for another")
}
