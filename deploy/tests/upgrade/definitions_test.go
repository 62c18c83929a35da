package upgrade_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

func TestDefinitionsDuringAnUpgradeStayWhatRelease03CanRun(t *testing.T) {
	t.Parallel()
	released.Need(t)
	old, err := released.V03.Program()
	testenv.NoError(t, err)
	s, node, file := newServer(t), startRedis(t, 1)[0], filepath.Join(t.TempDir(), "limits.yaml")
	testenv.NoError(t, os.WriteFile(file, []byte("semaphores: {db: {limit: 1, ttl: 60s}}\ntemplates: {jobs/*: {limit: 1}}"), 0o600))
	s.restart(old, "--redis", node.Addr)
	expect(t, 0, "", "create", "gone", "3", "--url", s.url)
	expect(t, 0, "would remove gone: limit 3", "import", file, "--prune", "--dry-run", "--url", s.url)
	expect(t, 0, "removed gone", "import", file, "--prune", "--url", s.url)

	s.restart(current, "--redis", node.Addr)
	bind := []string{"policy", "bind", "jobs/*", "builtin:hours", "--config", "open Mon-Sun 0:00-24:00", "--url", s.url}
	expect(t, 64, `write it as "open 1-7 0:00-24:00"`, bind...)
	expect(t, 64, "upgrade_required", "pause", "jobs/unused", "--url", s.url)
	expect(t, 0, "", "acquire", "jobs/used", "--url", s.url)
	expect(t, 0, "no longer follows the template", "pause", "jobs/used", "--url", s.url)

	expect(t, 0, "up to date", "upgrade", "finish", "--url", s.url)
	expect(t, 0, "builtin:hours", bind...)
	expect(t, 0, "paused", "pause", "jobs/unused", "--url", s.url)
}
