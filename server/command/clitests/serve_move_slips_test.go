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

// An operator who believes that the data has moved deletes the old store next. So these tests make the slips after
// which a server has moved nothing, and read what it says. serve_move_test.go has their helpers.

// logUntil runs a server until its log has a text or it is ready, and returns the log.
func logUntil(t *testing.T, text string, flags ...string) string {
	t.Helper()
	server, log := startWithLog(t, nil, append([]string{"--listen", "127.0.0.1:0"}, flags...)...)
	testenv.Await(t, "the log has "+text, func() (string, bool) {
		said := log.String()
		return said, strings.Contains(said, text) || strings.Contains(said, "msg=ready")
	})
	terminate(t, server)
	return log.String()
}

func TestAServerWaitsForAnUnreadableOldStoreIfTheNewOneWasNeverUsed(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	tried, empty := redis.Addr, redis.Addr+"/1"
	declared := "templates: {ci/*: {limit: 1}}\nsemaphores:\n"
	for i := range 200 {
		declared += fmt.Sprintf("  db%d: {limit: 1, budgets: {tokens: {rate: 1000/day}}}\n", i)
	}
	serveOnce(t, []string{"--redis", tried, "--declare", testenv.TempFile(t, declared)},
		"health", "ls", "nodes", "get db199", putTrial)
	locked := t.TempDir()
	serve(t, "--data", locked)
	wrongLogin := "redis://nobody:secret@" + redis.Addr + "/2"

	for _, c := range []struct{ next, flag, old, want string }{
		{tried, "--from-redis", wrongLogin, "wrong user or password"},
		{tried, "--from-data", locked, "is in use by"},
		{empty, "--from-redis", wrongLogin, "wrong user or password"},
	} {
		log := logUntil(t, "waiting to move", "--redis", c.next, c.flag, c.old)
		expectContains(t, c.flag+" "+c.old, log, c.want)
		expectAbsent(t, c.flag+" "+c.old, log, "msg=ready", "needs no move", "cleaning-up", "secret")
	}
}

func TestAServerRefusesAnEmptyOldStoreIfTheNewOneWasNeverUsed(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	serveOnce(t, []string{"--redis", redis.Addr})
	for _, c := range []struct{ flag, old, want string }{
		{"--from-redis", redis.Addr + "/1", "the new store was never used, and the old store is empty"},
		{"--from-data", filepath.Join(t.TempDir(), "wrong"), "no store to move"},
	} {
		server, log := startWithLog(t, nil, "--listen", "127.0.0.1:0", "--redis", redis.Addr, c.flag, c.old)
		testenv.Await(t, "the server gives up", func() (string, bool) {
			return log.String(), strings.Contains(log.String(), c.want) || strings.Contains(log.String(), "msg=ready")
		})
		if strings.Contains(log.String(), "msg=ready") {
			t.Fatalf("%s %s: got a server that is ready, want the error %q", c.flag, c.old, c.want)
		}
		if code := awaitEnd(t, server).ExitStatus(); code != cli.ExitConfiguration {
			t.Errorf("%s %s: got the exit code %d, want %d", c.flag, c.old, code, cli.ExitConfiguration)
		}
	}
}

func TestAClusterThatWasNeverUsedMovesAndStartsLikeAnyOther(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	old, next := redis.Addr, redis.Addr+"/1"
	serveOnce(t, []string{"--redis", old})
	serveOnce(t, []string{"--redis", "localhost:" + redis.Port(), "--from-redis", old})
	move := []string{"--redis", next, "--from-redis", old}
	expectContains(t, "the first start", serveOnce(t, move), "moved the data")
	serveOnce(t, move)
}

func TestEachKindOfUseLetsAServerStartWithoutTheOldStore(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	for prefix, commands := range map[string][]string{
		"lease":   {"acquire db --limit 1"},
		"deleted": {"acquire db --limit 1", "delete db --yes --break"},
		"consume": {"consume api --rate 10/s"},
	} {
		t.Run(prefix, func(t *testing.T) {
			t.Parallel()
			store := []string{"--redis", redis.Addr, "--redis-prefix", prefix}
			serveOnce(t, store, commands...)
			logUntil(t, "msg=ready", append(store, "--from-redis", "redis://nobody:secret@"+redis.Addr+"/1")...)
		})
	}
}

func TestAStartWithoutAMoveNamesBothStoresAndWhatTheOldOneShows(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	old, next, empty := redis.Addr+"/1", redis.Addr+"/2", redis.Addr+"/3"
	serveOnce(t, []string{"--redis", old}, "acquire db --limit 1")
	mustRun(t, "move", "--redis", old, "--to-redis", next)
	gone := testenv.Address(t)

	for _, c := range []struct{ from, name, level, want string }{
		{old, old, "INFO", "the old store was moved to the new one; see /docs/moving#cleaning-up"},
		{empty, empty, "WARN", "the old store is empty"},
		{next, next, "WARN", "the old and the new store are the same"},
		{gone, gone, "WARN", "the old store cannot be read: " + gone + ": connection refused"},
		{"redis://nobody:secret@" + old, old, "WARN", "wrong user or password"},
	} {
		log := serveOnce(t, []string{"--redis", next, "--from-redis", c.from}, "get db")

		var found string
		for line := range strings.Lines(log) {
			if strings.Contains(line, c.want) {
				found = line
			}
		}
		stores := fmt.Sprintf(`old="%s (prefix permitd)" new="%s (prefix permitd)"`, c.name, next)
		expectContains(t, "the line with "+c.want, found, "level="+c.level, stores)
		expectAbsent(t, c.from, log, "remove", "delete", "secret", "moved the data")
		if c.from != old {
			expectAbsent(t, c.from, log, "cleaning-up")
		}
	}
}

func TestTheErrorForTwoClustersSaysWhichWasNeverUsed(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	used, tried := redis.Addr+"/1", redis.Addr+"/2"
	serveOnce(t, []string{"--redis", used}, "acquire db --limit 1")
	serveOnce(t, []string{"--redis", tried}, "create db 1")

	expectStartRefused(t, used+", and the new one on "+tried+" (never used);", "--redis", tried, "--from-redis", used)
	expectStartRefused(t, tried+" (never used), and the new one on "+used+";", "--redis", used, "--from-redis", tried)
}

// The operator wants to replace the third node, and swaps the flags. Cleaning up would then delete live data.
func TestSwappedListsThatOverlapDoNotPassForAMove(t *testing.T) {
	t.Parallel()
	staying := redistest.Start(t).Addr + "," + redistest.Start(t).Addr
	old, next := staying+","+redistest.Start(t).Addr, staying+","+redistest.Start(t).Addr
	serveOnce(t, []string{"--redis", old}, "create db 1")

	log := serveOnce(t, []string{"--redis", old, "--from-redis", next}, "get db")

	expectContains(t, "the log", log, "most old nodes are part of the new store")
	expectAbsent(t, "the log", log, "cleaning-up", "moved to the new", "moved the data")
}

func TestAMoveToNodesThatCouldNotGrantLocksNobodyOut(t *testing.T) {
	t.Parallel()
	old, full := redistest.Start(t), redistest.Start(t, "--maxmemory", "1")
	url := serve(t, "--redis", old.Addr)
	awaitExit(t, 0, "health", "--url", url)
	mustRun(t, "create", "db", "1", "--url", url)
	embedded := t.TempDir()
	serve(t, "--data", embedded)
	twice := fmt.Sprintf("%[1]s/1,localhost:%[2]s/1,%[1]s/2", old.Addr, old.Port())

	for next, want := range map[string]string{full.Addr: "its maxmemory is used up", twice: "is listed twice"} {
		expectMoveRefused(t, want, "--data", embedded, "--to-redis", next, "--dry-run")
		expectMoveRefused(t, want, "--redis", old.Addr, "--to-redis", next, "--dry-run")
		if t.Failed() {
			return // The server below would run for ever.
		}
		expectMoveRefused(t, want, "--redis", old.Addr, "--to-redis", next)
		expectStartRefused(t, want, "--redis", next, "--from-redis", old.Addr)
	}
	mustRun(t, "acquire", "db", "--url", url)
}

// The old node is full. Then the move is interrupted after its first step, and the new node fills up.
func TestAFullNodeCanStayInTheListAndAnUnfinishedMoveToOneIsFinished(t *testing.T) {
	t.Parallel()
	old, next := redistest.Start(t), redistest.Start(t)
	serveOnce(t, []string{"--redis", old.Addr}, "create db 1")
	old.Do("CONFIG", "SET", "maxmemory", "1")
	mustRun(t, "move", "--redis", old.Addr, "--to-redis", old.Addr+","+next.Addr+"/1,"+next.Addr+"/2", "--dry-run")
	old.Do("CONFIG", "SET", "maxmemory", "0")
	moving := fmt.Sprint(old.Do("HGET", "permitd:state", ".cluster"), "; moving to ", next.Addr, " (prefix permitd)")
	old.Do("HSET", "permitd:state", ".cluster", moving)
	next.Do("CONFIG", "SET", "maxmemory", "1")

	log := serveOnce(t, []string{"--redis", next.Addr, "--from-redis", old.Addr}, "get db")

	expectContains(t, "the log", log, "moved the data")
}

func TestARedisAddressInPlaceOfADirectoryIsNotShown(t *testing.T) {
	t.Parallel()
	redis := redistest.Start(t)
	serveOnce(t, []string{"--redis", redis.Addr}, "acquire db --limit 1")
	for _, address := range []string{
		"redis://user:secret@" + redis.Addr,
		"user:secret@" + redis.Addr,
		"redis+sentinel://" + redis.Addr + "/main?sentinel_password=secret",
	} {
		said := expectStartRefused(t, "no store to move", "--redis", redis.Addr+"/1", "--from-data", address)
		said += serveOnce(t, []string{"--redis", redis.Addr, "--from-data", address})
		for _, flags := range [][]string{{"--data", address, "--to-redis", redis.Addr}, {"--to-data", address}} {
			r := permitd(t, "", append([]string{"move"}, flags...)...)
			r.expectStderr(t, "move "+flags[0], cli.ExitConfiguration, "take a directory")
			said += r.stderr
		}
		expectAbsent(t, address, said, "secret")
	}
}
