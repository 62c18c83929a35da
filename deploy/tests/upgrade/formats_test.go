package upgrade_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// fromOlderFormats runs a test with the programs of the oldest and the newest format that a leader converts.
func fromOlderFormats(t *testing.T, test func(t *testing.T, previous string, format int)) {
	t.Parallel()
	for _, release := range []released.Release{released.Format2, released.Format5} {
		t.Run(fmt.Sprint("format ", release.Format), func(t *testing.T) {
			t.Parallel()
			test(t, release.NeedProgram(t), release.Format)
		})
	}
}

func TestTheFirstLeaderConvertsRedisAndLocksOldServersOut(t *testing.T) {
	fromOlderFormats(t, func(t *testing.T, previous string, _ int) {
		store := []string{"--redis", addresses(startRedis(t, 3)...)}
		s := newServer(t)
		s.restart(previous, store...)
		lease := grant(t, connect(t, s.URL), "before")

		s.restart(current, store...)

		expect(t, 0, "storage format 6, up to date", "upgrade", "status", "--url", s.URL)
		s.assertHolds(lease)
		s.assertLockedOut(previous, store...)
		s.restart(current, store...)
		s.assertHolds(lease)
	})
}

func TestTheEmbeddedStoreUpgradesByItselfOnceItHasSavedACopy(t *testing.T) {
	fromOlderFormats(t, upgradeEmbedded)
}

func upgradeEmbedded(t *testing.T, previous string, format int) {
	dir := t.TempDir()
	s := newServer(t)
	s.restart(previous, "--data", dir)
	lease := grant(t, connect(t, s.URL), "before")
	s.stop()
	oldCopy := filepath.Join(dir, fmt.Sprint("permitd.db.format", format))
	testenv.NoError(t, os.MkdirAll(filepath.Join(oldCopy, "in the way"), 0o700))
	expect(t, exitConfig, "without first saving a copy", "serve", "--listen", "127.0.0.1:0", "--data", dir)
	testenv.NoError(t, os.RemoveAll(oldCopy))

	s.restart(current, "--data", dir)
	expect(t, 0, "storage format 6", "upgrade", "status", "--url", s.URL)
	s.assertHolds(lease)
	grant(t, connect(t, s.URL), "after")
	s.assertLockedOut(previous, "--data", dir)

	expect(t, 0, "nothing is granted for 1h", "restore", oldCopy, "--data", dir)
	s.restart(previous, "--data", dir)
	s.assertHolds(lease)
	s.assertRefuses("after")
}
