package upgrade_test

import (
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// Release 0.3 knows no names of weekdays, and cannot pause a name that follows a template. Until the upgrade is
// finished, a rollback to it is possible, so neither may be stored.
func TestDefinitionsDuringAnUpgradeStayWhatRelease03CanRun(t *testing.T) {
	t.Parallel()
	old := released.V03.NeedProgram(t)
	s := newServer(t)
	node := startRedis(t, 1)[0]
	file := filepath.Join(t.TempDir(), "limits.yaml")
	testenv.WriteFile(t, file, "semaphores: {db: {limit: 1, ttl: 60s}}\ntemplates: {jobs/*: {limit: 1}}")
	s.restart(old, "--redis", node.Addr)
	expect(t, 0, "", "create", "gone", "3", "--url", s.URL)
	expect(t, 0, "would remove gone: limit 3", "import", file, "--prune", "--dry-run", "--url", s.URL)
	expect(t, 0, "removed gone", "import", file, "--prune", "--url", s.URL)

	s.restart(current, "--redis", node.Addr)
	bind := []string{"policy", "bind", "jobs/*", "builtin:hours", "--config", "open Mon-Sun 0:00-24:00", "--url", s.URL}
	expect(t, exitUsage, `write it as "open 1-7 0:00-24:00"`, bind...)
	expect(t, exitUsage, "upgrade_required", "pause", "jobs/unused", "--url", s.URL)
	expect(t, 0, "", "acquire", "jobs/used", "--url", s.URL)
	expect(t, 0, "no longer follows the template", "pause", "jobs/used", "--url", s.URL)

	expect(t, 0, "up to date", "upgrade", "finish", "--url", s.URL)
	expect(t, 0, "builtin:hours", bind...)
	expect(t, 0, "paused", "pause", "jobs/unused", "--url", s.URL)
}
