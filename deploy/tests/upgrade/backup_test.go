package upgrade_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

func TestABackupOfEitherStoreIsRestoredOnTheOther(t *testing.T) {
	t.Parallel()
	dir, s, nodes := t.TempDir(), newServer(t), list(startRedis(t, 3)...)
	file := filepath.Join(dir, "backup")
	s.restart(current, "--data", dir)
	held := grant(t, connect(t, s.url), "db")
	expect(t, 0, "", "create", "api", "1", "--quota", "calls=100/month", "--url", s.url)
	expect(t, 78, "is not a backup", "backup", filepath.Join(dir, "permitd.db"), "--url", s.url)
	for _, store := range [][]string{{"--redis", nodes}, {"--data", t.TempDir()}} {
		expect(t, 0, "saved", "backup", file, "--url", s.url)
		expect(t, 0, "nothing is granted for 1h", append([]string{"restore", file, "--yes"}, store...)...)
		if store[0] == "--redis" {
			store = append(store, "--recovery-pause-max", "0s") // which is not for restores
		}
		s.restart(current, store...)
		s.assertRefuses("other")
		expect(t, 0, "", "nodes", "resume", "--yes", "--url", s.url)
		s.assertHolds(held)
		s.assertRefuses("api") // its quota is empty
	}
	info, err := os.Stat(file)
	testenv.NoError(t, err)
	if info.Mode() != 0o600 {
		t.Errorf("the backup has the mode %v, want -rw-------", info.Mode())
	}
	testenv.NoError(t, os.Truncate(file, info.Size()-1))
	expect(t, 78, "damaged", "restore", file, "--data", dir)
}

func TestABackupDuringAnUpgradeCanStillBeRolledBack(t *testing.T) {
	t.Parallel()
	released.Need(t)
	for _, release := range released.All[1:] {
		old := build(t, release)
		a, b, nodes, file := newServer(t), newServer(t), startRedis(t, 2), filepath.Join(t.TempDir(), "backup")
		a.restart(old, "--redis", nodes[0].Addr)
		b.restart(current, "--redis", nodes[0].Addr)
		held := grant(t, connect(t, a.url), "db")
		if release.Since(released.V04) {
			expect(t, 0, "saved", "backup", filepath.Join(t.TempDir(), "from-old"), "--url", b.url)
		} else {
			expect(t, 64, "an older release", "backup", file, "--url", b.url)
		}
		a.stop()
		awaitOK(t, "/leader", b)
		a.restart(current, "--redis", nodes[0].Addr)
		expect(t, 0, "saved", "backup", file, "--url", a.url)
		expect(t, 0, "restored", "restore", file, "--redis", nodes[1].Addr, "--yes")
		a.restart(old, "--redis", nodes[1].Addr)
		a.assertHolds(held)
	}
}

func TestRedisSnapshotsAreRestoredAtNewAddresses(t *testing.T) {
	t.Parallel()
	s, lost, fresh := newServer(t), startRedis(t, 3), startRedis(t, 3)
	s.restart(current, "--redis", list(lost...))
	held := grant(t, connect(t, s.url), "db")
	for i, node := range lost {
		node.Await(held.ID, "HKEYS", "permitd:state")
		node.Do("SAVE")
		testenv.NoError(t, os.Rename(filepath.Join(node.Dir, "dump.rdb"), filepath.Join(fresh[i].Dir, "dump.rdb")))
		fresh[i].Restart()
	}
	s.stop()
	expect(t, 64, "nothing was done", "restore", "--redis", fresh[0].Addr)
	expect(t, 0, "nothing is granted for 1h", "restore", "--redis", list(fresh...))
	s.restart(current, "--redis", list(fresh...))
	s.assertHolds(held)
}

func TestABackupIsRestoredOnOneSurvivingNodeAndTwoNewOnes(t *testing.T) {
	t.Parallel()
	s, nodes, file := newServer(t), startRedis(t, 5), filepath.Join(t.TempDir(), "backup")
	s.restart(current, "--redis", list(nodes[:3]...))
	held := grant(t, connect(t, s.url), "db")
	expect(t, 0, "saved", "backup", file, "--url", s.url)
	s.stop()
	expect(t, 0, "no server may use the old list again", "restore", file, "--redis", list(nodes[2:]...), "--yes")
	s.restart(current, "--redis", list(nodes[2:]...))
	s.assertHolds(held)
}
