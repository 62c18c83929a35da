package upgrade_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// The data moves from a file to three nodes, to five, past a dead node, and back to the file. Each move is run twice,
// which must be harmless.
func TestMovesKeepLeasesUnderLoad(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	nodes := startRedis(t, 6)
	s := newServer(t)
	store := []string{"--data", dir}
	s.restart(current, store...)
	lease := grant(t, connect(t, s.URL), "db")
	awaitProgress := startLoad(t, s)
	expect(t, exitConfig, "is in use by process", "move", "--data", dir, "--to-redis", addresses(nodes[:3]...))
	moveTo := func(kind, where string) {
		t.Helper()
		s.stop()
		for range 2 {
			expect(t, 0, "moved", append([]string{"move", "--to-" + kind, where}, store...)...)
		}
		store = []string{"--" + kind, where}
		s.restart(current, store...)
		awaitProgress()
		s.assertHolds(lease)
	}

	moveTo("redis", addresses(nodes[:3]...))
	expect(t, exitConfig, "the cluster has moved to", "serve", "--listen", "127.0.0.1:0", "--data", dir)
	expect(t, exitConfig, "an odd number", "move", "--redis", store[1], "--to-redis", addresses(nodes[:4]...))
	moveTo("redis", addresses(nodes[:5]...))
	nodes[0].Kill()
	expect(t, exitUnavailable, "all new nodes must answer", "move", "--redis", store[1],
		"--to-redis", addresses(nodes[:3]...))
	awaitProgress()
	moveTo("redis", addresses(nodes[1:]...))
	// The first node stays, under another name.
	moveTo("redis", strings.Replace(addresses(nodes[1:]...), "127.0.0.1", "localhost", 1))
	moveTo("data", dir)
}

func TestADamagedFileStopsTheServerUntilItIsRestored(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	dir := t.TempDir()
	s := newServer(t)
	s.restart(current, "--data", dir)
	grant(t, connect(t, s.URL), "database")
	s.stop()
	path := filepath.Join(dir, "permitd.db")
	file, err := os.ReadFile(path)
	testenv.NoError(t, err)

	for _, damage := range []struct {
		name    string
		content []byte
	}{
		{"an empty file", nil},
		{"a truncated file", file[:8192]},
		{"a first page of zeros", append(make([]byte, 4096), file[4096:]...)},
		{"a changed byte in the lease", bytes.ReplaceAll(file, []byte("hdatabase"), []byte("hdatabasf"))},
	} {
		t.Log(damage.name)
		testenv.NoError(t, os.WriteFile(path, damage.content, 0o600))
		for range 2 {
			expect(t, exitConfig, path+": the stored data is damaged", "serve",
				"--listen", "127.0.0.1:0", "--data", dir)
		}
		expect(t, exitConfig, "damaged", "restore", path, "--data", t.TempDir())
		expect(t, 0, "the previous file is kept", "restore", "--data", dir)
		s.restart(current, "--data", dir)
		s.assertRefuses("database")
		s.stop()
	}
}

func TestAKilledServerKeepsItsLeasesAndItsFileAloneIsOnlyABackup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	copied := t.TempDir()
	s := newServer(t)
	s.restart(current, "--data", dir)
	lease := grant(t, connect(t, s.URL), "db")
	s.Kill()
	testenv.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
	s.restart(current, "--data", dir)
	s.assertHolds(lease)

	testenv.NoError(t, os.Remove(filepath.Join(copied, "permitd.db-journal")))
	expect(t, exitConfig, "journal is missing", "serve", "--listen", "127.0.0.1:0", "--data", copied)
	expect(t, 0, "restored", "restore", filepath.Join(copied, "permitd.db"), "--data", copied)
	s.restart(current, "--data", copied)
	s.assertRefuses("db")
}

func TestDamageOnRedisIsRepairedWhileThereIsASoundCopy(t *testing.T) {
	t.Parallel()
	for name, release := range map[string]released.Release{
		"format 2": released.Format2, "format 5": released.Format5,
		"the last release": released.Last, "this release": {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			writer := current
			if release != (released.Release{}) {
				writer = release.NeedProgram(t)
			}
			nodes := startRedis(t, 3)
			s := newServer(t)
			store := []string{"--redis", addresses(nodes...)}
			s.restart(writer, store...)
			lease := grant(t, connect(t, s.URL), "db")
			onLeaseRecord := func(node *redistest.Server, command string, args ...any) string {
				answer, _ := node.Try(append([]any{command, "permitd:state", "l/" + lease.ID}, args...)...)
				text, _ := answer.(string)
				return text
			}
			damage := func(damaged ...*redistest.Server) {
				for _, node := range nodes {
					testenv.Await(t, "the node has the lease", func() (string, bool) {
						stored := onLeaseRecord(node, "HGET")
						return strconv.Quote(stored), len(stored) > len("garbage")
					})
				}
				s.stop()
				for _, node := range damaged {
					onLeaseRecord(node, "HSET", "garbage")
				}
			}

			// The other two nodes still have the lease, so it stays held and grants go on.
			damage(nodes[0])
			s.restart(current, store...)
			s.assertRefuses("db")
			grant(t, connect(t, s.URL), "other")

			// Without a sound copy, the server changes nothing and asks for a restore.
			damage(nodes...)
			expect(t, exitConfig, "run `permitd restore`",
				append([]string{"serve", "--listen", "127.0.0.1:0"}, store...)...)
			if onLeaseRecord(nodes[0], "HGET") != "garbage" {
				t.Error("the record was changed")
			}
			expect(t, 0, "no sound copy", append([]string{"restore"}, store...)...)
			s.restart(current, store...)
			s.assertRefuses("db")
		})
	}
}

func TestARestoreWaitsAndFencesGrow(t *testing.T) {
	t.Parallel()
	old := t.TempDir()
	dir := t.TempDir()
	s := newServer(t)
	backup := filepath.Join(old, "permitd.db")
	s.restart(current, "--data", old)
	expect(t, 0, "", "create", "db", "1", "--ttl-max", "3h", "--url", s.URL)
	var fence int64
	expectHigherFence := func(store ...string) {
		t.Helper()
		s.restart(current, store...)
		next := grant(t, connect(t, s.URL), "db").Fence
		if next <= fence {
			t.Errorf("the next fence is %d, want more than %d", next, fence)
		}
		fence = next
	}

	// The recovery pause lasts for the ttl_max in the backup, unless --wait says otherwise.
	expectHigherFence("--data", dir)
	expect(t, exitConfig, "is in use by process", "restore", backup, "--data", dir)
	s.stop()
	expect(t, 0, "nothing is granted for 3h", "restore", backup, "--data", dir)
	for range 2 { // the pause outlives a restart
		s.restart(current, "--data", dir)
		s.assertRefuses("db")
	}
	s.stop()
	expect(t, 0, "nothing is granted for 200ms", "restore", backup, "--data", dir, "--wait", "200ms")
	expectHigherFence("--data", dir)

	// Fences also grow on another kind of store, and on new stores.
	node := addresses(startRedis(t, 1)...)
	expect(t, exitUsage, "nothing was done", "restore", backup, "--redis", node)
	expect(t, 0, "restored", "restore", backup, "--redis", node, "--wait", "0s", "--yes")
	expectHigherFence("--redis", node)
	expectHigherFence("--data", t.TempDir())
	expectHigherFence("--data", t.TempDir())

	// A restore says what it has found, in case the flags name the wrong store.
	expect(t, exitConfig, "check --data", "restore", "--data", t.TempDir())
	expect(t, 0, "the store is the directory "+dir, "restore", backup, "--data", dir)
	expect(t, 0, "the store is empty", "restore", "--redis", addresses(startRedis(t, 1)...))
}

// The backup allows leases of one minute, but the store has since granted one of 50 minutes.
func TestARestoreOutwaitsTheLeasesOfTheStoreThatItReplaces(t *testing.T) {
	t.Parallel()
	old := t.TempDir()
	s := newServer(t)
	s.restart(current, "--data", old)
	expect(t, 0, "", "create", "db", "1", "--ttl-max", "1m", "--url", s.URL)
	for _, store := range [][]string{{"--data", t.TempDir()}, {"--redis", addresses(startRedis(t, 1)...)}} {
		s.restart(current, store...)
		expect(t, 0, "", "acquire", "created-later", "--limit", "1", "--ttl", "50m", "--url", s.URL)
		s.stop()
		for range 2 { // as after an interruption
			restore := []string{"restore", filepath.Join(old, "permitd.db"), "--yes"}
			expect(t, 0, "nothing is granted for 50m", append(restore, store...)...)
		}
	}
}
