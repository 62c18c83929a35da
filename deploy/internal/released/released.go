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
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/cache"
	"github.com/permitd/permitd/engine/testenv"
)

// A Release is a released commit.
type Release struct {
	// Format is the storage format that the release writes.
	Format       int
	name, commit string
}

// Last is the newest release.
var Last = Release{name: "0.25", Format: 6, commit: "8b1252519d0ebabdb7aad0b48412f7be3f87ff2d"}

// OlderRuntimes is the release whose libraries the manual offers to users of older runtimes. Tests use only those
// libraries, so [All] leaves it out.
var OlderRuntimes = Release{name: "0.23", Format: 6, commit: "6540a0bbc444c15262536ecb94b263177d3e02dd"}

// These releases only write old data for the tests. Format 1 needs a migration. The formats 2 to 5 are converted alike,
// so the oldest and the newest stand for all four.
var (
	Format1 = Release{name: "0.1", Format: 1, commit: "5a33b60d21198c707ce60c6dc006f9c8dc01a60f"}
	Format2 = Release{name: "0.2", Format: 2, commit: "4e410f4223076823166ae50eefed56030075486b"}
	Format5 = Release{name: "0.5", Format: 5, commit: "4e01c7ded43fe5b45486173f2ffab32be1b5dc97"}
)

// All lists the releases whose programs the tests run, oldest first.
var All = []Release{Format1, Format2, Format5, Last}

// ErrNoHistory means that the repository lacks the release's commit, as a shallow clone does.
var ErrNoHistory = errors.New("not in the git history: use a full clone, or run `git fetch --unshallow`")

// NeedSource is [Release.Source] for a test, which it leaves to `make test-all`. It treats a release that the git
// history lacks as [testenv.Need] treats a missing tool.
func (r Release) NeedSource(t testing.TB) string {
	t.Helper()
	testenv.Need(t, "git", "tar")
	source, err := r.Source()
	if errors.Is(err, ErrNoHistory) {
		testenv.Missing(t, "the git history")
	}
	testenv.NoError(t, err)
	return source
}

// NeedProgram is [Release.Program] for a test, which it skips as [Release.NeedSource] does.
func (r Release) NeedProgram(t testing.TB) string {
	t.Helper()
	r.NeedSource(t)
	program, err := r.Program()
	testenv.NoError(t, err)
	return program
}

// String returns the release's name, such as "0.25".
func (r Release) String() string { return r.name }

// Source returns the directory of the release's source tree, which callers must not change. Its error wraps
// [ErrNoHistory] if the commit is missing.
func (r Release) Source() (string, error) {
	return cache.Dir(r.commit+"/source", func(dir string) error {
		if _, err := run("", "git", "cat-file", "-e", r.commit+"^{commit}"); err != nil {
			return fmt.Errorf("%w (%w)", ErrNoHistory, err)
		}
		root, err := run("", "git", "rev-parse", "--show-toplevel") // In a subdirectory, git archives only that part.
		if err != nil {
			return err
		}
		archive := dir + ".tar"
		if _, err := run(root, "git", "archive", "--output", archive, r.commit); err != nil {
			return err
		}
		_, err = run(dir, "tar", "-xf", archive)
		return errors.Join(err, os.Remove(archive))
	})
}

// BuildFlag returns a flag that all go commands in the release's source must pass, in order to share Go's build cache.
// Nobody debugs a release, so it gets no DWARF. The flag also turns inlining off, which saves a third of the build
// time, except for [Last], whose speed the benchmark measures.
func (r Release) BuildFlag() string {
	if r == Last {
		return "-gcflags=./...=-dwarf=false"
	}
	return "-gcflags=./...=-dwarf=false -l"
}

// Program returns the path of the release's permitd. The first call builds it, which may download modules and take
// minutes.
func (r Release) Program() (string, error) {
	dir, err := cache.Dir(r.commit+"/"+runtime.GOOS+"-"+runtime.GOARCH+"-"+runtime.Version(), func(dir string) error {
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

// CompileLibraries leaves the release's Go client and limiter in Go's build cache, and downloads their modules.
func (r Release) CompileLibraries() error {
	source, err := r.Source()
	if err != nil {
		return err
	}
	_, err = run(source, "go", "build", r.BuildFlag(), "-buildvcs=false", "./server/client", "./server/limiter")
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
