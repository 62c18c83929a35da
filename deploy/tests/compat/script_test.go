package compat

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// The script has a shell command on each line. Its first lines say how to accept a difference.
const scriptFile = "testdata/script.txt"

func TestAScriptOfTheLastReleaseGetsTheSameResults(t *testing.T) {
	t.Parallel()
	compareScript(t, released.Last.NeedProgram(t), current, changesSince(t, released.Last))
}

// compareScript runs the script with both programs, each against a server of its own. changelog must explain each
// accepted difference.
func compareScript(t *testing.T, oldProgram, newProgram, changelog string) {
	old, next := newTerminal(t, oldProgram), newTerminal(t, newProgram)
	for i, line := range strings.Split(readFile(scriptFile), "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		command, note, _ := strings.Cut(line, " # ")
		accepted, explanation, _ := strings.Cut(note, ": ")
		was := old.run(command)
		is := next.run(command)
		if found := differences(was, is); found != accepted {
			t.Errorf("%s:%d: %s\ndiffers in %q, and the script accepts %q\nwas %s\nis  %s",
				scriptFile, i+1, command, found, accepted, was, is)
		}
		if accepted != "" && (explanation == "" || !strings.Contains(changelog, explanation)) {
			t.Errorf("%s:%d: the changelog since the last release does not say %q", scriptFile, i+1, explanation)
		}
	}
}

// changesSince returns the part of the changelog that is newer than a release, on one line.
func changesSince(t *testing.T, r released.Release) string {
	newer, _, found := strings.Cut(readFile("../../../CHANGELOG.md"), "\n## "+r.String()+".0")
	if !found {
		t.Fatalf("the changelog lacks the release %s", r)
	}
	return strings.Join(strings.Fields(newer), " ")
}

// terminal runs commands in a directory of its own, with one program as permitd and as the server.
type terminal struct {
	t   *testing.T
	dir string
	env []string
}

func newTerminal(t *testing.T, program string) *terminal {
	dir := t.TempDir()
	testenv.NoError(t, os.Symlink(program, filepath.Join(dir, "permitd")))
	testenv.WriteFile(t, filepath.Join(dir, "gold.wasm"), guest(released.Last, "c/gold.wasm"))
	url := start(t, program, "--data=:memory:").url
	env := append(os.Environ(), "PERMITD_URL="+url, "PATH="+dir+":"+os.Getenv("PATH"))
	return &terminal{t: t, dir: dir, env: env}
}

// outcome is what a script can learn from a command.
type outcome struct {
	code           int
	stdout, stderr string
}

func (o outcome) String() string {
	return fmt.Sprintf("exit code %d\n%s%s", o.code, o.stdout, o.stderr)
}

func (o outcome) warns() bool { return strings.Contains(o.stderr, "permitd: warning:") }

func (term *terminal) run(command string) outcome {
	ctx, cancel := context.WithTimeout(term.t.Context(), waitTimeout)
	defer cancel()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, "sh", "-c", command)
	cmd.Dir, cmd.Env = term.dir, term.env
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // It has no terminal, as under cron.
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = waitTimeout
	if err := cmd.Run(); cmd.ProcessState == nil || ctx.Err() != nil {
		term.t.Fatalf("%s did not start, or did not end in time: %v\n%s%s", command, err, &stdout, &stderr)
	}
	return outcome{code: cmd.ProcessState.ExitCode(), stdout: stdout.String(), stderr: stderr.String()}
}

// differences lists what has changed for a script, in the words with which the script file accepts it.
func differences(was, is outcome) string {
	var found []string
	if was.code != is.code {
		found = append(found, "exit code")
	}
	switch oldLines, newLines := steadyLines(was.stdout), steadyLines(is.stdout); {
	case slices.Equal(oldLines, newLines), hasAllFields(was.stdout, is.stdout):
	case len(oldLines) > 0 && isSubsequence(oldLines, newLines):
		found = append(found, "added lines")
	default:
		found = append(found, "output")
	}
	if was.warns() != is.warns() {
		found = append(found, "warning")
	}
	return strings.Join(found, ", ")
}

// unsteady has what differs from run to run, each with the word that stands for it.
var unsteady = []struct {
	pattern *regexp.Regexp
	word    string
}{
	{regexp.MustCompile(`(\d{4}-\d\d-\d\d[T ])?\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)?`), "TIME"},
	{regexp.MustCompile(`\b[0-9a-z]{16}(\.[0-9a-z]{24})?\b|^[0-9a-z]{8}-\d+$`), "ID"},
	{regexp.MustCompile(` +`), " "},
}

func steady(text string) string {
	for _, u := range unsteady {
		text = u.pattern.ReplaceAllString(text, u.word)
	}
	return text
}

func steadyLines(text string) []string { return slices.Collect(strings.Lines(steady(text))) }

func isSubsequence(some, all []string) bool {
	for _, line := range all {
		if len(some) > 0 && some[0] == line {
			some = some[1:]
		}
	}
	return len(some) == 0
}

// hasAllFields reports whether both texts are JSON, and the new one differs at most by further fields.
func hasAllFields(was, is string) bool {
	var old, next any
	return json.Unmarshal([]byte(was), &old) == nil && json.Unmarshal([]byte(is), &next) == nil && extends(old, next)
}

func extends(was, is any) bool {
	switch was := was.(type) {
	case map[string]any:
		fields, isObject := is.(map[string]any)
		for name, value := range was {
			now, stays := fields[name]
			if !unsteadyNumber.MatchString(name) && (!stays || !extends(value, now)) {
				return false
			}
		}
		return isObject
	case []any:
		items, isList := is.([]any)
		return isList && slices.EqualFunc(was, items, extends)
	case string:
		text, isText := is.(string)
		return isText && steady(was) == steady(text)
	}
	return was == is
}

// unsteadyNumber matches the fields that depend on the clock. Some are left out when they are 0.
var unsteadyNumber = regexp.MustCompile(`_[mn]s$|^fence$`)
