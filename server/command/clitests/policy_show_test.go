package clitests

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
)

// These tests cover what the policy commands tell an operator. onTerminal returns what a command shows on a terminal,
// and expectAt checks the exit code and stderr of a command line. The exit codes are 64 (usage), 65 (invalid data) and
// 77 (forbidden).

// The policy p gets two versions, whose hashes appear as FIRST and SECOND. The expectations are regular expressions,
// matched after the padding between columns is removed.
func TestAnOperatorSeesWhichPolicyRunsAndWhatRanBefore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	leader, url := startServer(t, "--data", dir)
	first := versionOf(policies.BuiltinModule("builtin:size"))
	second := versionOf(policies.BuiltinModule("builtin:weights"))
	names := strings.NewReplacer(first[:12], "FIRST", second[:12], "SECOND")
	piped := func(args ...string) string { return names.Replace(mustRun(t, append(args, "--url", url)...)) }
	shown := func(args ...string) string { return names.Replace(onTerminal(t, append(args, "--url", url)...)) }
	expect := func(got, pattern string) {
		t.Helper()
		unpadded := regexp.MustCompile(`\b  +`).ReplaceAllString(got, " ")
		if !regexp.MustCompile(pattern).MatchString(unpadded) {
			t.Errorf("want\n%s\ngot\n%s", pattern, got)
		}
	}

	// The first version is uploaded and bound.
	piped("create", "db", "9")
	expect(shown("policy", "put", "p", guests+"c/size.wasm"), "(?s)^sha256.*\nactive FIRST\nused_by nobody\n$")
	expect(shown("policy", "bind", "db", "p", "--config", "rows 1", "--on-fault", "unavailable"), `^policy p
  version FIRST, follows the active version
  config rows 1
  on_fault unavailable
policy was none
$`)

	// The second version runs as a shadow, and then replaces the first in the binding.
	expect(shown("policy", "put", "p", guests+"c/weights.wasm", "--inactive"), "\nactive FIRST\nused_by db\n$")
	expect(piped("policy", "shadow", "db", "p", "--version", second, "--config", "attribute tier\r\n* 2\n"),
		"^db\t9\t0\t9\t0\t0s\tok\n$")
	expect(piped("get", "db"), `
policy p
  version FIRST, follows the active version
  config rows 1
  on_fault unavailable
shadow p
  version SECOND, pinned; the active version is FIRST
  config attribute tier
  config \* 2
  on_fault deny
defined_by an operator
changed `)
	expect(shown("policy", "bind", "db", "p", "--version", second, "--config", "attribute tier\r\n* 2\n"),
		`(?s)^policy p
  version SECOND, pinned.*
policy was p
  version FIRST, follows.*
shadow none
shadow was p
.*defaults: --on-fault \(was unavailable\)`)

	// The active version is switched back and forth.
	expect(shown("policy", "put", "p", "--version", second),
		`^.* changes no decision.*\n.* --url .*\nactive SECOND\nactive was FIRST\nused_by db \(pinned\)\n$`)
	expect(shown("policy", "put", "p", "--version", second), "\nactive SECOND\nactive was the same\n")
	expect(piped("policy", "put", "p", "--version", first), "^sha256 FIRST.*\nsize .*\ncompile ")
	expect(piped("policy", "versions", "p"), "^FIRST\tactive\t.*\nSECOND\trolled-back\t")
	piped("policy", "put", "p", guests+"c/weights.wasm")

	// A template's configuration of 22 lines is cut after 20.
	piped("template", "put", "jobs*", "3")
	expect(shown("policy", "shadow", "jobs*", "builtin:size", "--config", strings.Repeat("#\n", 21)+"rows 1"),
		`^shadow builtin:size\n  version built in\n(  config #\n){20}  config \(and 2 more.*\n`+
			`  on_fault deny\nshadow was none\n$`)
	expect(shown("policy", "bind", "jobs*", "--none"), "^policy none\npolicy was the same\nshadow builtin:size\n")

	// After a restart, the audit log still has each upload and switch.
	terminate(t, leader)
	url = serve(t, "--data", dir)
	var events []client.Event
	if err := json.Unmarshal([]byte(mustRun(t, "events", "--json", "--url", url)), &events); err != nil {
		t.Fatal(err)
	}
	type change struct{ action, from, to string }
	var got []change
	for _, e := range events {
		if e.Type == "policy_put" {
			got = append(got, change{e.Action, e.PreviousSHA256, e.SHA256})
		}
	}
	want := []change{
		{"uploaded", "", first},
		{"uploaded_inactive", "", second},
		{"switched", first, second},
		{"switched", second, first},
		{"uploaded", first, second},
	}
	if !slices.Equal(got, want) {
		t.Errorf("the next leader lists %q, want %q", got, want)
	}
	expect(shown("events"), "(?s)p uploaded FIRST\n.*p uploaded SECOND, inactive\n.*p switched SECOND → FIRST\n")
	expect(piped("events"), "(\tpolicy_put\tp\t\t\n.*){2}\tpolicy_put\tp\t\t\n")
}

func TestAnActivationThatChangesNoDecisionSaysWhatWould(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	upload := func(file string) string {
		return printedVersion(mustRun(t, "policy", "put", "p", guests+file, "--url", url))[:12]
	}
	first, second := upload("c/starter.wasm"), upload("c/gold.wasm")
	mustRun(t, "create", "db", "9", "--url", url)
	for _, step := range []struct{ before, version, want string }{
		{"bind db --none", second, "this changes no decision until you bind the policy\n"},
		{"shadow db p", first, "because the policy is only a shadow"},
		{"bind db p", second, ""},
		{"bind db p", second, "because version " + second + " decides already. `permitd policy versions p`"},
		{
			"bind db p --version " + second, first,
			"run `permitd policy bind db p --version " + first + " --keep-settings`",
		},
		{"bind db p --version " + second, second, "because version " + second + " decides already"},
	} {
		mustRun(t, strings.Fields("policy "+step.before+" --url "+url)...)
		got := permitd(t, "", "policy", "put", "p", "--version", step.version, "--url", url)
		what := "after policy " + step.before
		got.expectStderr(t, what, 0, step.want)
		if step.want == "" {
			expectAbsent(t, what, got.stderr, "changes no decision")
		} else {
			expectContains(t, what, got.stderr, "changes no decision")
		}
	}
}

// The canary is an inactive version of the policy p. Each step runs policy bind or policy shadow, and names the policy
// and the shadow that must be bound afterwards. All steps run for a semaphore, and for a template. In a command line,
// CANARY stands for that version, FILE for a configuration file, and _ for a space within an argument.
func TestACanaryKeepsTheSettingsOfTheBoundPolicy(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 9", "template put jobs* 9")
	active := printedVersion(mustRun(t, "policy", "put", "p", guests+"c/size.wasm", "--url", url))[:12]
	canary := printedVersion(mustRun(t, "policy", "put", "p", guests+"c/starter.wasm", "--inactive", "--url", url))
	file := testenv.TempFile(t, "rows 7")
	binding := func(version, config, onFault string) *client.Binding {
		return &client.Binding{
			Name: "p", Version: version, Config: config, OnFault: onFault, Timeout: "400ms", Isolation: "fresh",
		}
	}
	live := binding("", "rows 5", "unavailable")
	pinned := binding(canary, "rows 5", "unavailable")
	bare := &client.Binding{Name: "p", Version: canary}
	steps := []struct {
		line           string
		code           int
		stderr         string
		policy, shadow *client.Binding
	}{
		{line: "bind --keep-settings", code: 64, stderr: "has no policy yet: leave out --keep-settings"},
		{line: "shadow --keep-settings", code: 64, stderr: "has no policy yet: leave out --keep-settings"},
		{line: "shadow", code: 64, stderr: "set the configuration with --config"},
		{line: "bind --config rows_5 --on-fault unavailable --timeout 400ms --isolation fresh", policy: live},
		{
			line: "shadow", code: 64, policy: live,
			stderr: `without --keep-settings, the shadow lacks these settings of the bound policy: --config`,
		},
		{
			line: "shadow --version CANARY", policy: live, shadow: bare,
			stderr: `--config (was "rows 5"), --on-fault (was unavailable)`,
		},
		{
			line: "shadow --version CANARY --keep-settings --config=", stderr: "is empty",
			policy: live, shadow: binding(canary, "", "unavailable"),
		},
		{line: "shadow --version CANARY --keep-settings", policy: live, shadow: pinned},
		{line: "bind --version CANARY --keep-settings", policy: pinned},
		{line: "shadow --keep-settings", policy: pinned, shadow: live},
		{
			line: "bind --keep-settings", policy: live,
			stderr: active + " decides now. To keep the pin, add --version " + canary[:12],
		},
		{line: "bind --keep-settings --version " + active, policy: binding(active, "rows 5", "unavailable")},
		{line: "bind --keep-settings", policy: live},
		{line: "bind --keep-settings --config-file FILE --on-fault deny", policy: binding("", "rows 7", "deny")},
		{
			line: "bind --version CANARY", policy: bare,
			stderr: "without --keep-settings, bind replaces the whole binding",
		},
	}
	values := strings.NewReplacer("CANARY", canary, "FILE", file, "_", " ")
	for name, get := range map[string]string{"db": "get db", "jobs*": "template get jobs*"} {
		for _, step := range steps {
			args := []string{"policy"}
			for word := range strings.FieldsSeq(step.line) {
				args = append(args, values.Replace(word))
			}
			got := permitd(t, "", append(args, name, "p", "--url", url)...)
			what := step.line + " of " + name
			got.expectStderr(t, what, step.code, step.stderr)
			if step.stderr == "" {
				got.expectSilence(t, what)
			}
			var after struct{ Definition client.Definition }
			printed := mustRun(t, strings.Fields(get+" --json --url "+url)...)
			testenv.NoError(t, json.Unmarshal([]byte(printed), &after))
			want := []*client.Binding{step.policy, step.shadow}
			if diff := cmp.Diff(want, []*client.Binding{after.Definition.Policy, after.Definition.Shadow}); diff != "" {
				t.Errorf("the policy and the shadow of %s after %s (-want +got):\n%s", name, step.line, diff)
			}
		}
	}
	expectAt(t, url, "policy put p "+guests+"c/starter.wasm --inactive", 0, "decides where it is pinned: jobs*, db")
	expectAt(t, url, "policy put p "+guests+"c/gold.wasm --inactive", 0, " --keep-settings\n")
	expectAt(t, url, "policy bind db --none --keep-settings", 64, "keep-settings")
	expectAt(t, url, "policy shadow typo p --keep-settings", 64, "there is no semaphore typo")
}

func TestARefusedActivationSaysWhatToDoAndNothingElse(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	old := printedVersion(mustRun(t, "policy", "put", "p", guests+"c/size.wasm", "--url", url))[:12]
	active := printedVersion(mustRun(t, "policy", "put", "p", guests+"c/starter.wasm", "--url", url))
	mustRunAll(t, url, "create db 9", "policy bind db p --config new")
	expectAt(t, url, "policy put p --version "+old, 65, "nothing was changed, because version "+old+
		` refuses the configuration of the semaphore "db" (bad_result: configure answered 1). `+
		"First pin each such binding: permitd policy bind NAME p --version "+old+" --keep-settings --config CONFIG")
	expectAt(t, url, "policy put p "+guests+"c/size.wasm", 65,
		"permitd: the module does not start with the configuration of a binding: store it as inactive, and first pin "+
			"each such binding to it, with a configuration that it accepts (instantiate: got bad_result: configure "+
			`answered 1, want a module that takes the configuration of the semaphore "db")`)

	got := permitd(t, "", "policy", "put", "p", "--version", active[:4], "--url", url)
	if !strings.Contains(got.stderr, "has no version") || strings.Contains(got.stderr, "decides already") {
		t.Errorf("four digits of the active version: got %+v, want only the error that there is no such version", got)
	}
}

func TestAnActivationWarnsBeforeItRunsOrElseFromItsAnswer(t *testing.T) {
	t.Parallel()
	const entries = "- {name: blind, sha256: %s, scopes: [operate]}\n- {name: reader, sha256: %s, scopes: [read]}"
	tokens := testenv.TempFile(t, fmt.Sprintf(entries, sha256Hex("blind"), sha256Hex("reader")))
	put := []string{"policy", "put", "p", "--url", serve(t, "--data", inMemory, "--tokens", tokens)}
	version := printedVersion(mustRun(t, append(put, guests+"c/starter.wasm", "--token", "blind")...))
	// The reader's activation is refused, so its warning cannot have come from the answer.
	for token, code := range map[string]int{"blind": 0, "reader": 77} {
		got := permitd(t, "", append(put, "--version", version, "--token", token)...)
		if got.code != code || strings.Count(got.stderr, "changes no decision") != 1 {
			t.Errorf("as %s: got %+v, want exit code %d and one warning", token, got, code)
		}
	}
}

func TestLsTellsOnlyATerminalThatASemaphoreDeniesEverybody(t *testing.T) {
	t.Parallel()
	testenv.Long(t) // The server samples every five seconds.
	url := serve(t, "--data", inMemory)
	mustRun(t, "create", "db", "9", "--url", url)
	mustRun(t, "policy", "bind", "db", "builtin:size", "--config", "rows 1", "--timeout", "500ms", "--url", url)
	for range 3 {
		permitd(t, "", "acquire", "db", "--attr", "rows=many", "--url", url).expectCode(t, "acquire", 77)
	}
	testenv.AwaitText(t, "  denies everybody\n", func() string { return onTerminal(t, "ls", "--url", url) })
	expectEqual(t, "piped ls", mustRun(t, "ls", "--url", url), "db\t9\t0\t9\t0\t0s\tok\n")
}

func TestATokenThatCannotReadIsToldOnlyWhatItHasBound(t *testing.T) {
	t.Parallel()
	tokens := testenv.TempFile(t, fmt.Sprintf("- {name: ci, sha256: %s, scopes: [operate]}", sha256Hex("secret")))
	as := []string{"--token", "secret", "--url", serve(t, "--data", inMemory, "--tokens", tokens)}
	mustRun(t, append(as, "create", "db", "1")...)
	mustRun(t, append(as, "policy", "put", "p", guests+"c/starter.wasm")...)
	want := "policy       p\n  version    follows the active version\n  on_fault   deny\n"
	if got := onTerminal(t, append(as, "policy", "bind", "db", "p")...); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}

	// The server keeps the settings of the policy, but those of a shadow would have to be read.
	mustRun(t, append(as, "policy", "bind", "db", "p", "--config", "mine")...)
	expectContains(t, "bind", onTerminal(t, append(as, "policy", "bind", "db", "p", "--keep-settings")...), "mine")
	permitd(t, "", append(as, "policy", "shadow", "db", "p", "--keep-settings")...).expectCode(t, "shadow", 77)
}

func TestPolicyLsNamesASemaphoreOnceAndTellsAShadowFromAnEnforcedPolicy(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const enforced = `policy: {name: "builtin:size", config: rows 1}`
	const shadow = `shadow: {name: "builtin:size", config: rows 2}`
	file := fmt.Sprintf("semaphores: {a: {limit: 1, %s}, b: {limit: 1, %s}, c: {limit: 1, %[1]s, %[2]s}}",
		enforced, shadow)
	r := permitd(t, file, "import", "-", "--url", url)
	if r.code != 0 {
		t.Fatalf("import: got %+v, want exit code 0", r)
	}
	for want, got := range map[string]string{
		"\ta,b,c\t":                             mustRun(t, "policy", "ls", "--all", "--url", url),
		" a,b (shadow),c (enforced and shadow)": onTerminal(t, "policy", "ls", "--url", url),
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}
