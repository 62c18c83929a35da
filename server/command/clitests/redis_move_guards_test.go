package clitests

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// These tests provoke the refusals and warnings that protect the data on Redis, and then follow the manual's steps.

func TestRedisKeyOfAnotherApplicationIsRefusedByServeMoveAndRestore(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	dir := t.TempDir()
	serveOnce(t, []string{"--data", dir}, "create db 1")
	redis.Do("HSET", "shop:state", "colour", "blue")
	shop := []string{"--redis", redis.Addr, "--redis-prefix", "shop"}
	const want = "its key shop:state has data that is not permitd's"

	expectContains(t, "serve", logUntil(t, want, shop...), "not ready", want)
	expectStartRefused(t, want, append(shop, "--from-data", dir)...)
	expectMoveRefused(t, want, "--data", dir, "--to-redis", redis.Addr, "--to-redis-prefix", "shop")
	r := permitd(t, "", append([]string{"restore", filepath.Join(dir, "permitd.db"), "--yes"}, shop...)...)
	r.expectStderr(t, "restore", cli.ExitConfiguration, want)

	if got := fmt.Sprint(redis.Do("KEYS", "*"), redis.Do("HKEYS", "shop:state")); got != "[shop:state] [colour]" {
		t.Errorf("got the keys and fields %s, want only shop:state with colour", got)
	}
	serveOnce(t, []string{"--redis", redis.Addr, "--redis-prefix", "shop:permitd", "--from-data", dir}, "get db")
}

func TestRedisWithLittleMemoryIsWarnedOfOnceInEachKindOfMove(t *testing.T) {
	t.Parallel()
	small := redistest.Start(t, "--maxmemory", "6mb")
	dir := t.TempDir()
	const want = "is near its maxmemory"
	expectWarning := func(flags ...string) {
		t.Helper()
		r := permitd(t, "", append([]string{"move", "--data", dir, "--to-redis", small.Addr}, flags...)...)
		if r.code != 0 || strings.Count(r.stderr, want) != 1 {
			t.Errorf("move %v: got %+v, want success and one warning with %q", flags, r, want)
		}
	}
	server, url := startServer(t, "--data", dir)
	mustRunAll(t, url, "create db 1")

	expectWarning("--dry-run")
	terminate(t, server)
	expectWarning("--dry-run")
	expectWarning()
	expectContains(t, "the log", serveOnce(t, []string{"--redis", small.Addr + "/1", "--from-redis", small.Addr}), want)
}

// One Redis grows to three, and restarts from a snapshot while a server with the old list still runs.
func TestRedisThatForgetsItsMoveStartsNoSecondCluster(t *testing.T) {
	t.Parallel()
	old, added := redistest.Start(t), redistest.Start(t)
	three := old.Addr + "," + added.Addr + "/1," + added.Addr + "/2"
	server, url := startServer(t, "--redis", old.Addr)
	awaitExit(t, 0, "health", "--url", url)
	mustRunAll(t, url, "create db 1", "acquire db")
	nodes := func() string { return fmt.Sprint(permitd(t, "", "nodes", "--url", url)) }
	old.Do("SAVE")
	// The node says "moved" just before it joins the new list. A server that polled at that moment would exit.
	resume := suspend(t, server)
	mustRun(t, "move", "--redis", old.Addr, "--to-redis", three)
	resume()
	testenv.AwaitText(t, "it belongs to", nodes)

	old.Restart()

	testenv.AwaitText(t, "before it lost data", nodes)
	terminate(t, server)
	old.Do("DEL", "permitd:state")
	serveOnce(t, []string{"--redis", three, "--from-redis", old.Addr}, "get db")
}

// The data moves there and back. A third move is interrupted, and the only old node restarts with the first one's mark.
func TestRedisWithTheMarkOfAnEarlierMoveIsRefusedUntilARestore(t *testing.T) {
	t.Parallel()
	old, next := redistest.Start(t), redistest.Start(t)
	serveOnce(t, []string{"--redis", old.Addr}, "create db 1")
	mustRun(t, "move", "--redis", old.Addr, "--to-redis", next.Addr)
	old.Do("SAVE")
	mustRun(t, "move", "--redis", next.Addr, "--to-redis", old.Addr)
	moving := fmt.Sprint(old.Do("HGET", "permitd:state", ".cluster"), "; moving to ", next.Addr, " (prefix permitd)")
	next.Do("HSET", "permitd:state", ".cluster", moving)
	old.Restart()

	expectMoveRefused(t, "mark is from an earlier move", "--redis", old.Addr, "--to-redis", next.Addr)

	next.Do("HDEL", "permitd:state", ".cluster")
	mustRun(t, "restore", "--redis", next.Addr)
	serveOnce(t, []string{"--redis", next.Addr}, "get db")
}
