// Package released gives tests and benchmarks the source and the program of a release, taken from the history of the
// repository that contains the working directory. Both are kept in the [cache], so any number of goroutines and
// processes may ask at once.
package released

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/cache"
	"github.com/permitd/permitd/engine/testenv"
)

// A Release is the full hash of a released commit.
type Release string

// These are the releases 0.1 to 0.22. Up to 0.6, release 0.N has storage format N. Later releases have format 6.
const (
	V01 Release = "5a33b60d21198c707ce60c6dc006f9c8dc01a60f"
	V02 Release = "4e410f4223076823166ae50eefed56030075486b"
	V03 Release = "e6d9f5177265e0fe2b5c8252c34fb08293165349"
	V04 Release = "6c62c424601f1328d6eda60cff24c93fca80cfb1"
	V05 Release = "4e01c7ded43fe5b45486173f2ffab32be1b5dc97"
	V06 Release = "44d911d7f83bfa8fa39fd9396f6960d41bd2adb9"
	V07 Release = "a87c336f10069caecbcd27064836e4c3f28af10a"
	V08 Release = "2c98bf5433f4c286cb5fab74c47b1810f77ef1c5"
	V09 Release = "f28962af72e0dcb8618fb045d939967efcacf20e"
	V10 Release = "dacaea840a7c73f6eec91c3a168583d7cc13981a"
	V11 Release = "f38ded23c3472cd8a38296f717e133e3326eee86"
	V12 Release = "2b5cc6c3496e16924abc79fe4778f1fc40f1dc3d"
	V13 Release = "cf3eb78baed348e6a67d56ed0522dbb4e551fa8e"
	V14 Release = "6be1005228e4f0882e05de6e5f0aa4c32855af41"
	V15 Release = "d39d711fb16fb542ddb3d60c7cce4d56281a38ef"
	V16 Release = "100f193d6a24ce5acfbb8acfd86393140956d409"
	V17 Release = "5d29f8770d7a6e33691d455df25923a292f13863"
	V18 Release = "7def2913df5f674c2f342e113e4c25f7ca514db4"
	V19 Release = "35e561c2086491217e2fdc64ae0ebe68399ece19"
	V20 Release = "472c08eab533e6a3b310147f1e015b28a054303f"
	V21 Release = "bfd1a4845440817104d76eb9747e4d1aa3eb49af"
	V22 Release = "16689310f2b1a2cbaab82a234fb4fe65c91c035c"
)

// Last is the newest release.
const Last = V22

// All lists the releases, oldest first.
var All = []Release{
	V01, V02, V03, V04, V05, V06, V07, V08, V09, V10, V11, V12, V13, V14, V15, V16, V17, V18, V19, V20, V21, V22,
}

// Since reports whether r is at least as new as first.
func (r Release) Since(first Release) bool { return slices.Index(All, r) >= slices.Index(All, first) }

// ErrNoHistory means that the repository lacks the release's commit, as a shallow clone does.
var ErrNoHistory = errors.New("not in the git history: use a full clone, or run `git fetch --unshallow`")

// Need skips the test except under `make test-all` and `make compat`. It treats a release that the git history lacks as
// [testenv.Need] treats a missing tool.
func Need(t testing.TB) {
	t.Helper()
	testenv.Need(t, "git", "tar")
	for _, r := range All {
		if _, err := r.Source(); errors.Is(err, ErrNoHistory) {
			testenv.Missing(t, "the git history")
		}
	}
}

// ErrLeftToCompat means that the running size of the test suite does not build the release's program.
var ErrLeftToCompat = errors.New("only `make compat` builds this release: call NeedProgram, which skips the test")

// AllAreBuilt reports whether the program of every release may be built. That holds except under `make test-all`, which
// CI runs, so that a new release adds no build to CI.
func AllAreBuilt() bool { return os.Getenv("TESTENV_SIZE") != "all" }

// IsBuilt reports whether the running size of the test suite has the release's program. `make test-all` has only the
// newest and the oldest release of today's storage format.
func (r Release) IsBuilt() bool { return AllAreBuilt() || r == Last || r == V06 }

// NeedProgram is [Need] for a test that runs the release's program, and returns the program's path. It leaves the test
// to `make compat` unless the release [Release.IsBuilt]. So .ci/test.sh must name the test or its package for that size.
func (r Release) NeedProgram(t testing.TB) string {
	t.Helper()
	Need(t)
	if !r.IsBuilt() {
		t.Skip("needs make compat")
	}
	program, err := r.Program()
	testenv.NoError(t, err)
	return program
}

// String returns the release's name, such as "0.3".
func (r Release) String() string {
	return fmt.Sprintf("0.%d", slices.Index(All, r)+1)
}

// Source returns the directory of the release's source tree, which callers must not change. Its error wraps
// [ErrNoHistory] if the commit is missing.
func (r Release) Source() (string, error) {
	return cache.Dir(string(r)+"/source", func(dir string) error {
		if _, err := run("", "git", "cat-file", "-e", string(r)+"^{commit}"); err != nil {
			return fmt.Errorf("%w (%w)", ErrNoHistory, err)
		}
		root, err := run("", "git", "rev-parse", "--show-toplevel") // In a subdirectory, git archives only that part.
		if err != nil {
			return err
		}
		archive := dir + ".tar"
		if _, err := run(root, "git", "archive", "--output", archive, string(r)); err != nil {
			return err
		}
		_, err = run(dir, "tar", "-xf", archive)
		return errors.Join(err, os.Remove(archive))
	})
}

// BuildFlag returns a flag that all go commands in the release's source must pass, in order to share Go's build cache.
// Nobody debugs a release, so it gets no DWARF. The flag also turns inlining off, which saves a third of the build
// time, except for the releases whose speed the benchmark measures. Those are [Last], [V13] for the watches, and [V20]
// for the libraries' everyday loads.
func (r Release) BuildFlag() string {
	if r == Last || r == V13 || r == V20 {
		return "-gcflags=./...=-dwarf=false"
	}
	return "-gcflags=./...=-dwarf=false -l"
}

// Program returns the path of the release's permitd. The first call builds it, which may download modules and take
// minutes. Its error wraps [ErrLeftToCompat] unless the release [Release.IsBuilt], even if the cache has the program.
func (r Release) Program() (string, error) {
	if !r.IsBuilt() {
		return "", fmt.Errorf("release %s: %w", r, ErrLeftToCompat)
	}
	dir, err := cache.Dir(string(r)+"/"+runtime.GOOS+"-"+runtime.GOARCH+"-"+runtime.Version(), func(dir string) error {
		source, err := r.Source()
		if err != nil {
			return err
		}
		program := filepath.Join(dir, "permitd")
		_, err = run(source, "go", "build", r.BuildFlag(), "-buildvcs=false", "-ldflags=-w", "-o", program, ".")
		return err
	})
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, "permitd"), nil
}

// CompileClient downloads the modules that the release's Go client needs, and leaves the client in Go's build cache.
func (r Release) CompileClient() error {
	source, err := r.Source()
	if err != nil {
		return err
	}
	_, err = run(source, "go", "build", r.BuildFlag(), "-buildvcs=false", "./server/client")
	return err
}

func run(dir, program string, args ...string) (string, error) {
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), testenv.DownloadEnv()...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", program, args[0], err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSpace(string(out)), nil
}
