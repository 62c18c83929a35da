package upgrade_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
)

// Release 0.15 knows no lists of policies. In these tests, the first step of a list closes the semaphore closed and the
// template closed/*, and the second step, gold, accepts any configuration and grants everything.

const closedByAList = `semaphores:
  closed:
    limit: 9
    policy: &list
      - {name: builtin:weights, config: "attribute tier\n* 0", timeout: 500ms}
      - {name: gold, on_fault: allow_requested}
  hours: {limit: 9, policy: {name: builtin:hours, config: open Mon-Fri 08:00-18:00}}
templates:
  closed/*: {limit: 9, policy: *list}
`

const starter = "../../../policies/guests/c/starter.wasm"

// try runs a command of any release against s, and returns its output and whether it succeeded.
func (s *server) try(program, line string) (out string, ok bool) {
	ctx, cancel := context.WithTimeout(s.t.Context(), testenv.Patience)
	defer cancel()
	text, err := exec.CommandContext(ctx, program, append(strings.Fields(line), "--url", s.URL)...).CombinedOutput()
	return string(text), err == nil
}

// definitions returns this release's export, without the first line, which has the time.
func (s *server) definitions() string {
	out, _ := s.try(current, "export")
	_, rest, _ := strings.Cut(out, "\n")
	return rest
}

// assertClosed checks that requests fail with the error want.
func (s *server) assertClosed(after, want string) {
	s.t.Helper()
	for _, name := range []string{"closed", "closed%2Fa"} {
		answer, err := testenv.HTTP.Post(s.URL+"/v1/semaphores/"+name+"/acquire", "", nil)
		testenv.NoError(s.t, err)
		testenv.NoError(s.t, answer.Body.Close())
		if answer.Status != want {
			s.t.Fatalf("after %s: %s answered %s, want %s", after, name, answer.Status, want)
		}
	}
}

// serveLists starts this release on a store with the lists, and also returns release 0.15 and the file of definitions.
func serveLists(t *testing.T) (s *server, store []string, previous, file string) {
	previous = released.V15.NeedProgram(t)
	store = []string{"--data", t.TempDir()}
	file = testenv.TempFile(t, closedByAList)
	s = newServer(t)
	s.restart(current, store...)
	expect(t, 0, "sha256", "policy", "put", "gold", starter, "--url", s.URL)
	expect(t, 0, "declared closed", "import", file, "--url", s.URL)
	return s, store, previous, file
}

func TestCommandsOfRelease015CarryAListAlong(t *testing.T) {
	t.Parallel()
	s, _, previous, _ := serveLists(t)
	before := s.definitions()
	exported, _ := s.try(previous, "export")
	file := testenv.TempFile(t, exported)

	for line, wantOK := range map[string]bool{
		"import " + file: true, "import --dry-run --exit-code --prune " + file: true,
		"get closed": true, "edit closed --ttl 30s": true, "template edit closed/* --ttl 30s": true,
		"policy bind closed gold": false, "policy bind closed/* gold --keep-settings": false,
		"policy bind closed builtin:chain --keep-settings --on-fault allow_requested": false,
		"edit closed --policy gold": false, "policy rm gold --yes": false,
	} {
		if out, ok := s.try(previous, line); ok != wantOK {
			t.Errorf("%s: got success %t, want %t: %s", line, ok, wantOK, out)
		}
		s.assertClosed(line, "403 Forbidden")
	}

	if after := s.definitions(); after != before {
		t.Errorf("got the export\n%s\nwant\n%s", after, before)
	}
	expect(t, 0, "", "import", "--dry-run", "--exit-code", file, "--url", s.URL)
}

func TestALeaderOfRelease015NeverGrantsWhatAListHasClosed(t *testing.T) {
	t.Parallel()
	s, store, previous, file := serveLists(t)
	before := s.definitions()
	path, err := filepath.Abs(starter)
	testenv.NoError(t, err)
	module := testenv.TempFile(t, `policies: {"builtin:chain": {file: `+path+`}}`)
	s.stop()
	s.restart(previous, store...)
	const needsUpgrade, reserved = "needs release 0.16", "builtin:chain is"

	for line, want := range map[string]string{
		"policy bind closed gold":                          needsUpgrade,
		"policy bind closed gold --keep-settings":          needsUpgrade,
		"policy bind closed gold --add":                    needsUpgrade,
		"policy bind closed gold --add=first":              needsUpgrade,
		"policy bind closed gold --remove":                 needsUpgrade,
		"policy bind closed/* gold":                        needsUpgrade,
		"policy bind hours gold --add":                     needsUpgrade,
		"policy bind closed builtin:size --config=x":       needsUpgrade,
		"policy bind closed builtin:chain --keep-settings": "not among the policies",
		"policy shadow closed gold":                        needsUpgrade,
		"edit closed --policy gold":                        needsUpgrade,
		"template edit closed/* --policy gold":             needsUpgrade,
		"resize closed 10":                                 needsUpgrade,
		"acquire closed":                                   needsUpgrade,
		"import " + file:                                   needsUpgrade,
		"policy put builtin:chain " + starter:              reserved,
		"import " + module:                                 reserved,
	} {
		if out, ok := s.try(current, line); ok || !strings.Contains(out, want) {
			t.Errorf("%s: got success %t and %q, want a refusal with %q", line, ok, out, want)
		}
		s.assertClosed(line, "503 Service Unavailable")
	}

	s.stop()
	s.restart(current, store...)
	if after := s.definitions(); after != before {
		t.Errorf("after the next upgrade: got the export\n%s\nwant\n%s", after, before)
	}
	s.assertClosed("the next upgrade", "403 Forbidden")
}

func TestStepsWhoseModulesALeaderOfRelease015HasDeletedCanBeRemoved(t *testing.T) {
	t.Parallel()
	s, store, previous, _ := serveLists(t)
	run := func(line string) {
		t.Helper()
		if out, ok := s.try(current, line); !ok {
			t.Fatalf("%s: got %q, want success", line, out)
		}
	}
	run("policy put silver " + starter)
	run("policy bind closed silver --add")
	s.stop()
	s.restart(previous, store...)
	run("policy rm gold --yes")
	run("policy rm silver --yes")
	s.stop()
	s.restart(current, store...)

	run("policy bind closed gold --remove")
	run("policy bind closed silver --remove")

	s.assertClosed("the removals", "403 Forbidden")
}

// A dry run with a read token runs the server's built-in modules in the command, so they must not change.
func TestTheBuiltinModulesAreThoseOfTheLastRelease(t *testing.T) {
	t.Parallel()
	previous := released.Last.NeedProgram(t)
	for _, name := range []string{"builtin:hours", "builtin:shares", "builtin:size", "builtin:weights"} {
		out, err := testenv.Command(previous, "policy", "check", name, "--json").Output()
		testenv.NoError(t, err)
		if want := fmt.Sprintf("%x", sha256.Sum256(policies.BuiltinModule(name))); !strings.Contains(string(out), want) {
			t.Errorf("%s: the last release has %s, want the SHA-256 %s", name, out, want)
		}
	}
}
