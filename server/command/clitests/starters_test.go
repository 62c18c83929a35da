package clitests

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// A version is the hash of a module. If that depended on the folder or the commit, each merge would upload a version.
func TestAStarterBuildsTheSameModuleInEveryFolderAndCommit(t *testing.T) {
	t.Parallel()
	const commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -qm first"
	for _, language := range []string{"go", "rust", "c", "assemblyscript"} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			testenv.Need(t, "git")
			versionAfter := func(script string) string {
				p := newStarter(t, language)
				// The GOFLAGS of make test would hide a missing -buildvcs=false.
				p.build(`export GOFLAGS="$GOFLAGS -buildvcs=auto" GIT_CONFIG_GLOBAL=/dev/null ` +
					"npm_config_prefer_offline=true; " + script)
				module, err := os.ReadFile(filepath.Join(p.dir, "policy.wasm"))
				testenv.NoError(t, err)
				return versionOf(module)
			}

			plain, committed := versionAfter("make build"), versionAfter(commit+" && make build")

			if plain != committed {
				t.Errorf("got the versions %.12s and %.12s, want the same", plain, committed)
			}
		})
	}
}
