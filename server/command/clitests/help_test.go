package clitests

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// These tests cover what helps people to find a command: examples, aliases and shell completion.

func TestEveryCommandHasAnExampleWithFlagsThatExist(t *testing.T) {
	t.Parallel()
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		if cmd.Runnable() && !cmd.Hidden && !strings.Contains(cmd.Example, cmd.CommandPath()) {
			t.Errorf("%s has no example", cmd.CommandPath())
		}
		for line := range strings.Lines(cmd.Example) {
			args, own := strings.CutPrefix(line, "  "+cmd.CommandPath()+" ")
			if !own || !cmd.HasParent() {
				continue
			}
			for word := range strings.FieldsSeq(args) {
				if word == "--" || word == "|" {
					break
				}
				if flag, is := strings.CutPrefix(word, "--"); is && cmd.Flag(strings.Split(flag, "=")[0]) == nil {
					t.Errorf("%s has no flag %s", cmd.CommandPath(), word)
				}
			}
		}
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(newRoot())
}

func TestTheTopHelpPageLeavesOutTheFlagsOfTheServerWhichStillWork(t *testing.T) {
	t.Parallel()
	help := mustRun(t, "--help")
	if strings.Contains(help, "--redis") || !strings.Contains(help, "permitd serve --help") {
		t.Errorf("--help: got\n%s\nwant a pointer to permitd serve --help, and no --redis", help)
	}
	permitd(t, "", "--log-format", "xml").expectStderr(t, "--log-format xml",
		cli.ExitConfiguration, "must be text or json")
}

// The steps run in order on one server. The exit code 64 is a usage error.
func TestWhatPeopleGuessWorks(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for _, step := range []struct {
		args     string
		code     int
		wantText string
	}{
		{"create api --rate 10/24h", 0, "\tok\trequests=10/24h\trequests=10\n"},
		{"consume api", 0, ""},
		{"ls api", 0, "\trequests=10/24h\trequests=9\n"},
		{"edit api --rate 20/24h,burst=5", 0, "\trequests=20/24h\trequests=5\n"},
		{"edit api --rate=", 0, "\tok\n"},
		{"create bad --rate fast", 64, "the rate must be"},
		{"create bad --rate 1/s --budget requests=2/s", 64, "each name once"},
		{"template put user/* --rate 3/24h", 0, "requests=3/24h"},
		{"consume user/a", 0, ""},
		{"ls user/", 0, "\trequests=3/24h\trequests=2\n"},

		{"create db --limit 5", 0, "db\t5\t0\t5\t0\t0s\tok\n"},
		{"edit db --limit +2", 0, "db\t7\t"},
		{"create bad 1 --limit 2", 64, "not both"},
		{"create bad --limit many", 64, "LIMIT must be"},
		{"edit bad --limit 2", 64, "permitd ls lists them"},
		{"edit db --expires-in 1h", 0, "deletes a semaphore once it has been unused for 1h"},
		{"line db", 0, ""},
		{"rm db --yes", 0, ""},
		{"get db", 64, "there is no semaphore db"},
	} {
		r := permitd(t, "", append(strings.Fields(step.args), "--url", url)...)
		r.expectOutput(t, step.args, step.code, step.wantText)
	}
}

// Each key is what was typed before Tab, where URL stands for the flag --url. A completion ends with Cobra's directive
// to the shell: ":0" offers file names, ":4" offers none, and ":6" also appends no space.
func TestShellsCompleteLeasesPoliciesBudgetsAndSlots(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	mustRun(t, "create", "llm", "2", "--budget", "tokens=9/s", "--quota", "daily=99/day,counts=tokens", "--url", url)
	mustRun(t, "create", "stage", "--slots", "blue,green", "--url", url)
	mustRun(t, "template", "put", "user/*", "--rate", "1/s", "--url", url)
	id, _, _ := strings.Cut(mustRun(t, "acquire", "stage", "--holder", "job", "--url", url), ".")
	module := policies.BuiltinModule("builtin:size")
	mustRun(t, "policy", "put", "gold", testenv.TempFile(t, string(module)), "--url", url)
	version := versionOf(module)[:12] + "\n:4\n"
	for typed, want := range map[string]string{
		"revoke URL stage ":                      id + "\tjob\n:4\n",
		"break URL llm ":                         ":4\n",
		"policy bind URL llm builtin:si":         "builtin:size\n:4\n",
		"edit URL llm --policy builtin:si":       "builtin:size\n:4\n",
		"refill URL llm ":                        "daily\ntokens\n:4\n",
		"acquire URL llm=2 --cost ":              "tokens=\n:6\n",
		"edit URL llm --quota d":                 "daily=\n:6\n",
		"template get URL ":                      "user/*\n:4\n",
		"template refill URL user/* ":            "requests\n:4\n",
		"edit URL stage --disabled-slots blue,g": "blue,green\n:4\n",
		"edit URL llm --disabled-slots ":         "0\n1\n:4\n",
		"run --kill-mode ":                       "all\nmixed\n:4\n",
		"run --key ":                             ":4\n",
		"serve --tls-key ":                       ":0\n",
		"ls --token-file ":                       ":0\n",
		"policy put URL gold --version ":         version,
		"policy shadow URL llm gold --version ":  version,
		"policy log URL unknown --version ":      ":4\n",
		"import URL ":                            ":0\n",
	} {
		expectCompletion(t, want, strings.Split(strings.Replace(typed, "URL", "--url "+url, 1), " ")...)
	}
}

// expectCompletion asks as a shell does. Completion gives up after 300 ms, but virtual time stands still while it waits
// for the server.
func expectCompletion(t *testing.T, want string, typed ...string) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		got := mustRun(t, append([]string{"__complete"}, typed...)...)
		if got != want {
			t.Errorf("%q is completed as %q, want %q", typed, got, want)
		}
	})
}
