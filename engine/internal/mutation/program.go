package mutation

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// switchFile is added to each package that has a mutant. Its argument is the name of the package.
const switchFile = `package %s

import "os"

var activeMutant = os.Getenv("PERMITD_MUTANT")
`

// program is the module with some files changed. Once a suite has run, its sources must not change.
type program struct {
	dir     string            // dir has the overlays and the binaries.
	sources map[string]string // sources has the changed texts, by path.

	// These hold functions that do their work once: for each binary, and for each suite without a mutant.
	builds, baselines sync.Map
}

func newProgram(t *testing.T) *program {
	return &program{dir: t.TempDir(), sources: map[string]string{}}
}

// source returns the text of a file, with the changes so far.
func (p *program) source(t *testing.T, path string) string {
	t.Helper()
	if text, ok := p.sources[path]; ok {
		return text
	}
	return Read(t, path)
}

// binary returns the path of a suite's test binary, and builds that the first time.
func (p *program) binary(s Suite) (string, error) {
	build, _ := p.builds.LoadOrStore([2]string{s.Dir, s.Tags}, sync.OnceValues(func() (string, error) {
		dir, err := os.MkdirTemp(p.dir, "")
		if err != nil {
			return "", err
		}
		overlay, err := p.writeOverlay(dir)
		if err != nil {
			return "", err
		}
		path := filepath.Join(dir, "mutants.test")
		compile := testenv.Command("go", "test", "-c", "-vet=off", "-tags="+s.Tags, "-overlay="+overlay, "-o", path, s.Dir)
		output, err := compile.CombinedOutput()
		if err != nil {
			return "", fmt.Errorf("compiling the tests of %s: %w\n%s", s.Dir, err, output)
		}
		return path, nil
	}))
	return build.(func() (string, error))()
}

// writeOverlay writes the changed files into dir, and returns the argument for go build -overlay.
func (p *program) writeOverlay(dir string) (string, error) {
	texts := map[string]string{}
	for path, text := range p.sources {
		path, err := filepath.Abs(path)
		if err != nil {
			return "", err
		}
		texts[path] = text
		packageDir := filepath.Dir(path)
		texts[filepath.Join(packageDir, "active_mutant.go")] = fmt.Sprintf(switchFile, filepath.Base(packageDir))
	}
	replace := map[string]string{}
	for path, text := range texts {
		replace[path] = filepath.Join(dir, fmt.Sprint(len(replace), "-", filepath.Base(path)))
		if err := os.WriteFile(replace[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o600)
}

// removeBinaries frees the disk early. The binaries of all mutants together would take gigabytes.
func (p *program) removeBinaries(t *testing.T) {
	if err := os.RemoveAll(p.dir); err != nil {
		t.Error(err)
	}
}

var failedTest = regexp.MustCompile(`(?m)^\s*--- FAIL: \S+|^panic: .*`)

var errTimeout = errors.New("TIMEOUT, which is no kill")

// run runs a suite with the mutant of this number, or with none for "". It stops at the first failure and returns
// that, or "" if all tests pass. The error is errTimeout if the time runs out before any test has failed.
func (p *program) run(s Suite, mutant string) (failure string, err error) {
	binary, err := p.binary(s)
	if err != nil {
		return "", err
	}
	timeout := cmp.Or(s.Timeout, 3*time.Minute)
	test := exec.Command(binary, "-test.failfast", "-test.parallel=1", "-test.timeout="+timeout.String(),
		"-test.run="+s.Run, "-test.skip="+s.Skip)
	if s.Seeds > 0 {
		test.Args = append(test.Args, fmt.Sprint("-sim.seeds=", s.Seeds))
	}
	test.Dir = s.Dir
	test.Env = append(os.Environ(), "PERMITD_MUTANT="+mutant)
	output, err := test.CombinedOutput()
	if err == nil {
		return "", nil
	}
	if strings.HasPrefix(failedTest.FindString(string(output)), "panic: test timed out") {
		return "", fmt.Errorf("%w: the tests of %s took over %v", errTimeout, s.Dir, timeout)
	}
	wanted := failedTest
	if s.Failure != "" {
		wanted = regexp.MustCompile(s.Failure)
	}
	failures := wanted.FindAllString(string(output), -1)
	if len(failures) == 0 {
		return "", fmt.Errorf("the tests of %s ended with %w, but printed nothing like %q:\n%s", s.Dir, err, wanted, output)
	}
	return strings.TrimSpace(failures[len(failures)-1]), nil
}

// checkPasses returns an error if a suite fails without any mutant, since its failure with one then shows nothing.
func (p *program) checkPasses(s Suite) error {
	check, _ := p.baselines.LoadOrStore(s, sync.OnceValue(func() error {
		failure, err := p.run(s, "")
		if failure != "" {
			return fmt.Errorf("without any mutant: %s", failure)
		}
		return err
	}))
	return check.(func() error)()
}
