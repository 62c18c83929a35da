package clitests

import (
	"net/http"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// A semaphore can ask a list of policies, which are its steps. Here builtin:size weighs a request by its bytes, gold
// doubles the weight, and builtin:weights denies the tier "banned".

const (
	addSize   = "builtin:size --config 'bytes 1000' --timeout 500ms"
	addGold   = "gold --timeout 400ms"
	addBanned = "builtin:weights --config 'attribute tier\nbanned 0' --timeout 500ms"
)

// serveList returns a server on which uploads has the limit 20, and the list of builtin:size and gold.
func serveList(t *testing.T) (url string, run func(line string) result) {
	url = serve(t, "--data", inMemory)
	run = func(line string) result { return permitd(t, "", append(splitLine(line), "--url", url)...) }
	for _, line := range []string{
		"create uploads 20", "policy put gold " + guests + "c/starter.wasm",
		"policy bind uploads " + addGold, "policy bind uploads " + addSize + " --add=first",
	} {
		if r := run(line); r.code != 0 || r.stderr != "" {
			t.Fatalf("%s: got %+v, want the exit code 0 and no warning", line, r)
		}
	}
	return url, run
}

// splitLine splits a command at the spaces outside of single quotes.
func splitLine(line string) (args []string) {
	for i, part := range strings.Split(line, "'") {
		if i%2 == 1 {
			args = append(args, part)
		} else {
			args = append(args, strings.Fields(part)...)
		}
	}
	return args
}

// Each line runs after the ones above it. policy is the list that uploads has afterwards.
func TestCommandsChangeOneStepAndDropNoRuleInSilence(t *testing.T) {
	t.Parallel()
	_, run := serveList(t)
	const both = "builtin:size, gold"
	for _, c := range []struct {
		line           string
		code           int
		stderr, policy string
	}{
		{"policy bind uploads " + addGold + " --add", 0, "", both},
		{"policy bind uploads " + addSize + " --add", 0, "", both},
		{"policy bind uploads gold --add", cli.ExitUsage, "gold is bound already, with other settings", both},
		{"policy bind uploads gold --add first", cli.ExitUsage, "--add=first", both},
		{"policy bind uploads gold --add=middle", cli.ExitUsage, "--add=first", both},
		{"policy bind uploads gold --remove --timeout 1s", cli.ExitUsage, "remove", both},
		{"policy bind uploads " + addBanned, cli.ExitUsage, "not among the policies (" + both + "): add it", both},
		{"policy bind uploads builtin:hours --keep-settings", cli.ExitUsage, "not among the policies", both},
		{"policy bind uploads builtin:hours --remove", cli.ExitUsage, "not among the policies", both},
		{"policy bind uploads builtin:hours --add", cli.ExitUsage, "step 3, builtin:hours: config:", both},
		{"policy bind uploads missing --add", cli.ExitUsage, `step 3, missing: there is no policy "missing"`, both},
		{"edit uploads --policy builtin:hours", cli.ExitUsage, "not among the policies", both},
		{"edit uploads --policy gold --ttl 1m", 0, "", both},
		{"policy bind uploads gold --on-fault unavailable --keep-settings", 0, "", both},
		{"policy bind uploads " + addGold, 0, "--on-fault (was unavailable)", both},
		{"policy rm gold --yes", cli.ExitUsage, "`permitd policy bind uploads gold --remove`", both},
		{"acquire uploads --attr bytes=10500", cli.ExitUsage, "the policy gold made 22 of the 1 that you", both},
		{"acquire uploads --attr bytes=20500", cli.ExitUsage, "the policy builtin:size made 21 of the 1", both},
		{"policy bind uploads " + addBanned + " --add", 0, "", both + ", builtin:weights"},
		{"acquire uploads --attr tier=banned", cli.ExitForbidden, `"builtin:weights" denies`, both + ", builtin:weights"},
		{"policy bind uploads builtin:size --remove", 0, "", "gold, builtin:weights"},
		{"policy bind uploads " + addSize + " --add", 0, "ignores any weight that gold", "gold, builtin:weights, builtin:size"},
		{"policy bind uploads builtin:size --add=first --keep-settings", 0, "", both + ", builtin:weights"},
		{"policy bind uploads --none", 0, "no longer asks the policy builtin:size or the policy gold or", ""},
		{"policy bind uploads " + addGold + " --add", 0, "", "gold"},
		{"policy bind uploads " + addSize, 0, "uploads no longer asks the policy gold; to keep", "builtin:size"},
		{"policy bind uploads builtin:size --remove", 0, "", ""},
	} {
		r := run(c.line)

		if r.code != c.code || !strings.Contains(r.stderr, c.stderr) || (c.stderr == "" && r.stderr != "") {
			t.Errorf("%s: got %+v, want the exit code %d and the message %q", c.line, r, c.code, c.stderr)
		}
		_, rest, _ := strings.Cut(run("get uploads").out, "\npolicy ")
		if got, _, _ := strings.Cut(strings.TrimSpace(rest), "\n"); got != c.policy {
			t.Fatalf("%s: got the policies %q, want %q", c.line, got, c.policy)
		}
	}
}

func TestPeopleSeeTheStepsAndNeverTheStoredText(t *testing.T) {
	t.Parallel()
	url, run := serveList(t)
	const other = `semaphores:
  uploads:
    limit: 20
    policy:
      - {name: builtin:size, config: bytes 2000, timeout: 0.5 s}
      - {name: builtin:size, config: bytes 4 KB}`
	importOther := func(file string) result { return permitd(t, file, "import", "-", "--dry-run", "--url", url) }
	for want, r := range map[string]result{
		"step 2 gold version":                      run("get uploads"),
		"- name: gold timeout: 400ms":              run("export"),
		"policy [gold] → [builtin:size gold]":      run("events"),
		"The policy gold is asked next":            run("why uploads"),
		`config "bytes 1000" → "bytes 2000"`:       importOther(other),
		"no longer asks the policy gold":           importOther(other),
		"line 6: uploads: builtin:size, line 1":    importOther(other),
		"step 2, builtin:size: config: the policy": importOther(strings.Replace(other, "bytes 4 KB", "bytes", 1)),
		"a list of at most 8 policies":             importOther(other + strings.Repeat("\n      - name: gold", 7)),
		"a list must have 1 to 8 policies, not 0":  importOther("semaphores: {uploads: {limit: 20, policy: []}}"),
		"uploads: invalid_definition: policy:":     importOther(other + "\n      - {}"),
		"a shadow is one policy":                   importOther(strings.Replace(other, "policy:", "shadow:", 1)),
		"line 6: unknown field konfig":             importOther(strings.Replace(other, "config: bytes 4", "konfig: ", 1)),
	} {
		got := strings.Join(strings.Fields(r.out+r.stderr), " ")
		if !strings.Contains(got, want) || strings.Contains(got, "builtin:chain") {
			t.Errorf("got %q, want %q and no builtin:chain", got, want)
		}
	}
}

func TestAnExportedListIsImportedWithItsPinsAndDecidesAlike(t *testing.T) {
	t.Parallel()
	url, run := serveList(t)
	old := printedVersion(run("policy put gold " + guests + "c/starter.wasm").out)
	run("policy bind uploads gold --keep-settings --version "+old).expectCode(t, "pinning", 0)
	run("policy put gold "+guests+"c/gold.wasm").expectCode(t, "the next version", 0)
	file := exportOf(t, url)
	twin := serve(t, "--data", inMemory)

	permitd(t, file, "import", "-", "--url", twin).expectCode(t, "the import", 0)

	permitd(t, file, "import", "-", "--dry-run", "--exit-code", "--url", twin).expectCode(t, "a dry run", 0)
	if got := exportOf(t, twin); got != file {
		t.Errorf("got the export\n%s\nwant\n%s", got, file)
	}
	expectContains(t, "the grant", mustRun(t, "acquire", "uploads", "--attr", "bytes=2500", "--json", "--url", twin),
		`"weight": 6`)
}

func TestAStepThatMovesKeepsItsPin(t *testing.T) {
	t.Parallel()
	_, run := serveList(t)
	old := printedVersion(run("policy put gold " + guests + "c/starter.wasm").out)
	run("policy bind uploads gold --keep-settings --version "+old).expectCode(t, "pinning", 0)
	run("policy put gold "+guests+"c/gold.wasm").expectCode(t, "the next version", 0)

	r := run("policy bind uploads gold --add=first --keep-settings")

	if r.code != 0 || strings.Contains(r.stderr, "pin") {
		t.Errorf("got %+v, want the exit code 0 and no warning about the pin", r)
	}
	expectContains(t, "the semaphore", strings.Join(strings.Fields(run("get uploads").out), " "),
		"step 1 gold version "+old[:12]+", pinned")
}

func TestATokenThatMayNotReadChangesOneStep(t *testing.T) {
	t.Parallel()
	url, run := serveList(t)
	front := inFrontOf(t, url, func(w http.ResponseWriter, r *http.Request) (answered bool) {
		if r.Method == http.MethodGet {
			w.Header().Set("Content-Type", "application/problem+json")
			http.Error(w, `{"status":403,"kind":"forbidden"}`, http.StatusForbidden)
		}
		return r.Method == http.MethodGet
	})

	mustRun(t, "policy", "bind", "uploads", "gold", "--timeout", "300ms", "--url", front)

	expectContains(t, "the export", strings.Join(strings.Fields(run("export").out), " "),
		"- name: builtin:size config: bytes 1000 timeout: 500ms - name: gold timeout: 300ms")
}
