package clitests

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/command/internal/cli"
)

func TestAGuessedCommandLeadsToTheRightOne(t *testing.T) {
	s := newShell(t)
	for guess, want := range map[string]string{
		"aquire db --ttl 1m":         "  permitd acquire NAME[=PERMITS]...\n",
		"--ttl 1m aquire db":         `unknown command "aquire" for "permitd"; did you mean acquire?`,
		"aquire db --listen":         "did you mean acquire?",
		"lock -n 2 db ./job.sh":      "  permitd acquire NAME[=PERMITS]...\n",
		"describe db":                "  permitd get NAME\n",
		"describe backup":            "did you mean get?",
		"KEYS *":                     "  permitd ls [PREFIX]\n",
		"apply -f limits.yaml":       "  permitd import FILE\n",
		"scale db --replicas=3":      "  permitd resize NAME LIMIT\n",
		"force-unlock db":            "  permitd break NAME ID\n",
		"top-up api tokens 5":        "did you mean topup?",
		"list-leases":                "did you mean ps?",
		"semaphore":                  "did you mean ls?",
		"semaphore pause db":         "did you mean pause?",
		"session destroy 7f":         "did you mean release or revoke?",
		"get semaphores":             "  permitd ls [PREFIX]\n",
		"get leases -o json":         "  permitd ps [NAME]\n",
		"delete policy gold":         "  permitd policy rm POLICY\n",
		"create token ci":            "  permitd token new [USER]\n",
		"policy upload gold a.wasm":  "  permitd policy put POLICY [FILE]\n",
		"policy bnid db":             "did you mean bind?",
		"policy unbind db":           "permitd policy bind NAME POLICY --remove",
		"policy remove db gold":      "permitd policy bind NAME POLICY --remove",
		"policy rm db gold":          "permitd policy bind NAME POLICY --remove",
		"unbind db gold":             "permitd policy bind NAME POLICY --remove",
		"policy bind db gold --none": "give a POLICY; with --remove it is unbound\n",
		"policy bind db --remove":    "give a POLICY; with --remove it is unbound\n",
		"policy shadow db":           "--none to remove the shadow",
		"policy add db gold":         "permitd policy bind NAME POLICY --add",
		"migrate":                    "/docs/moving",
		"renew a.b 2h":               "pass --ttl",
		"acquire db --poll":          "did you mean --stay?",
		"run db --async -- true":     "did you mean --stay?",
		"template describe d/*":      "  permitd template get PATTERN\n",
		"nodes list":                 "  permitd nodes\n",
		"token revoke ci":            "tokens file",
		"upgrade frobnicate":         "its commands are status\n",
		"diff -f limits.yaml":        "permitd import FILE --dry-run",
		"--json get db":              "unknown flag: --json; put flags after the command\n",
		"import -f limits.yaml":      "usage: permitd import FILE\n",
		"get db --all":               "flags: --json, --ca, ",
		"export limits.yaml":         "usage: permitd export\n",
		"redis://ann:s3cret@db":      "!s3cret",
		"policy rm gold -x":          "!--json",
		"policy ls -x":               "!did you mean",
		"restart":                    "SIGTERM",
		"limit get db":               "did you mean ls or get?",
		"lock inspect db":            "did you mean ls or get?",
		"--json --ttl 1m get db":     "put flags after the command",
		"create users 5 --rtae 1/s":  "!token",
		"daemon-reload":              "SIGHUP",
		"lease keep-alive 7f":        "did you mean renew?",
		"endpoint health":            "did you mean health?",
		"stauts db":                  "  permitd get NAME\n",
		"acl token list":             "!token new",
		"acquire db --nonblock":      "did you mean --wait 0?",
		"get leases --jsno":          "!permitd ps",
		"release lock":               "!did you mean",
		"get queue-7":                "!did you mean",
		"create quota 5 --rtae 1/s":  "did you mean --rate?\n",
	} {
		s.expectExit(cli.ExitUsage, "", guess, want)
	}
}

func TestASemaphoreMayHaveTheNameOfAGuess(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create token 1", "!did you mean")
	s.expectOutput("get token", "token", "!tokens file")
}

// suggestedCommand matches a usage line that follows "did you mean". Its group is the command.
var suggestedCommand = regexp.MustCompile(`(?m)^permitd:   permitd((?: [a-z][a-z-]*)*)`)

func TestAVerbThatReadsNeverLeadsToACommandThatChanges(t *testing.T) {
	s := newShell(t)
	reading := []string{
		"ls", "get", "watch", "ps", "queue", "balances", "why", "history", "events", "export", "backup", "health",
		"nodes", "template ls", "template get", "policy ls", "policy versions", "policy log", "upgrade status",
	}
	suggestions := 0
	for verb := range strings.FieldsSeq("list lsit show read cat top stat find logs report review dump diff exprot") {
		for noun := range strings.FieldsSeq("db semaphore lock lease quota template policy nodes token upgrade") {
			for _, args := range [][]string{{verb, noun}, {noun, verb}} {
				if args[0] == "lock" { // In "lock report", the verb is lock.
					continue
				}
				said := permitd(t, "", append(args, "--url", s.url)...).stderr
				for _, match := range suggestedCommand.FindAllStringSubmatch(said, -1) {
					suggestions++
					if command := strings.TrimSpace(match[1]); !slices.Contains(reading, command) {
						t.Errorf("%q leads to %q, want a command that only reads", args, command)
					}
				}
			}
		}
	}
	if suggestions == 0 {
		t.Error("got no suggestion at all, want some")
	}
}

func TestEverySuggestedCommandExists(t *testing.T) {
	t.Parallel()
	root := newRoot()
	for _, path := range cli.GuessedCommands() {
		cmd, _, err := root.Find(strings.Fields(path))
		if want := "permitd " + path; err != nil || cmd.CommandPath() != want {
			t.Errorf("got %q and the error %v, want %q", cmd.CommandPath(), err, want)
		}
	}
}
