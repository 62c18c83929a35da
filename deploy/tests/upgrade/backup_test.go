package upgrade_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// current is this tree's binary, and expect runs it and checks its exit code and a part of its output. s.restart starts
// a binary at the address of s, in place of any earlier one. grant takes the only permit of a semaphore for an hour.
// assertHolds checks that such a lease still has its permit, and assertRefuses that a semaphore grants nothing.

// The data goes from a file to Redis and back. Each restore keeps the lease, pauses grants and empties the quota.
func TestABackupOfEitherStoreIsRestoredOnTheOther(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := newServer(t)
	nodes := addresses(startRedis(t, 3)...)
	file := filepath.Join(dir, "backup")
	s.restart(current, "--data", dir)
	held := grant(t, connect(t, s.URL), "db")
	expect(t, 0, "", "create", "api", "1", "--quota", "calls=100/month", "--url", s.URL)
	expect(t, exitConfig, "is not a backup", "backup", filepath.Join(dir, "permitd.db"), "--url", s.URL)

	for _, store := range [][]string{{"--redis", nodes}, {"--data", t.TempDir()}} {
		expect(t, 0, "saved", "backup", file, "--url", s.URL)
		expect(t, 0, "nothing is granted for 1h", append([]string{"restore", file, "--yes"}, store...)...)
		if store[0] == "--redis" {
			store = append(store, "--recovery-pause-max", "0s") // This flag must not shorten the pause of a restore.
		}
		s.restart(current, store...)
		s.assertRefuses("other") // The recovery pause covers even a new semaphore.
		expect(t, 0, "", "nodes", "resume", "--yes", "--url", s.URL)
		s.assertHolds(held)
		s.assertRefuses("api") // Its quota is empty.
	}

	info, err := os.Stat(file)
	testenv.NoError(t, err)
	if info.Mode() != 0o600 {
		t.Errorf("the backup has the mode %v, want -rw-------", info.Mode())
	}
	testenv.NoError(t, os.Truncate(file, info.Size()-1))
	expect(t, exitConfig, "damaged", "restore", file, "--data", dir)
}

// Server a leads with the last release, and b follows with this one. Then b leads and makes a backup, which the last
// release must be able to serve.
func TestABackupDuringAnUpgradeCanStillBeRolledBack(t *testing.T) {
	t.Parallel()
	last := released.Last.NeedProgram(t)
	a := newServer(t)
	b := newServer(t)
	nodes := startRedis(t, 2)
	file := filepath.Join(t.TempDir(), "backup")
	a.restart(last, "--redis", nodes[0].Addr)
	b.restart(current, "--redis", nodes[0].Addr)
	held := grant(t, connect(t, a.URL), "db")
	expect(t, 0, "saved", "backup", filepath.Join(t.TempDir(), "from-last"), "--url", b.URL)

	a.stop()
	awaitOK(t, "/leader", b)
	a.restart(current, "--redis", nodes[0].Addr)
	expect(t, 0, "saved", "backup", file, "--url", a.URL)
	expect(t, 0, "restored", "restore", file, "--redis", nodes[1].Addr, "--yes")
	a.restart(last, "--redis", nodes[1].Addr)
	a.assertHolds(held)
}

// Each new node starts from the dump.rdb of an old one. Without a file, restore takes the data that the nodes have.
func TestRedisSnapshotsAreRestoredAtNewAddresses(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	lost := startRedis(t, 3)
	fresh := startRedis(t, 3)
	s.restart(current, "--redis", addresses(lost...))
	held := grant(t, connect(t, s.URL), "db")
	for i, node := range lost {
		node.Await(held.ID, "HKEYS", "permitd:state")
		node.Do("SAVE")
		testenv.NoError(t, os.Rename(filepath.Join(node.Dir, "dump.rdb"), filepath.Join(fresh[i].Dir, "dump.rdb")))
		fresh[i].Restart()
	}
	s.stop()
	expect(t, exitUsage, "nothing was done", "restore", "--redis", fresh[0].Addr)
	expect(t, 0, "nothing is granted for 1h", "restore", "--redis", addresses(fresh...))
	s.restart(current, "--redis", addresses(fresh...))
	s.assertHolds(held)
}

func TestABackupIsRestoredOnOneSurvivingNodeAndTwoNewOnes(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	nodes := startRedis(t, 5)
	file := filepath.Join(t.TempDir(), "backup")
	s.restart(current, "--redis", addresses(nodes[:3]...))
	held := grant(t, connect(t, s.URL), "db")
	expect(t, 0, "saved", "backup", file, "--url", s.URL)
	s.stop()
	expect(t, 0, "no server may use the old list again", "restore", file, "--redis", addresses(nodes[2:]...), "--yes")
	s.restart(current, "--redis", addresses(nodes[2:]...))
	s.assertHolds(held)
}
