package clitests

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies/wasm/wasmtest"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// These tests cover the commands for authors of policies, above all policy test, which runs a module against cases.
// expectRun takes the wanted exit code, a text that must be printed, the standard input, and the arguments.

const guests = "../../../policies/guests/"

func TestTheStartersPassTheirCases(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	mustRun(t, "policy", "new", dir)
	// The manual's test runs the starter for Go, and rust_test.go that for Rust.
	for _, language := range []string{"c", "assemblyscript"} {
		expectRun(t, 0, "3 of 3 cases passed", "",
			"policy", "test", guests+language+"/starter.wasm", filepath.Join(dir, "cases.yaml"))
	}
}

// The policy gold gives the tier gold the priority 10. It denies others if less than a quarter is free, and otherwise
// doubles their weight and gives them a TTL of 5 s. policy test exits with 1 if a case fails.
func TestACaseChecksWhatItNames(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const gold, size, hours = guests + "c/gold.wasm", "builtin:size", "builtin:hours"
	for _, c := range []struct {
		module, cases string
		code          int
		printed       string
	}{
		// Each kind of expectation can pass, and can fail.
		{gold, `
- {attributes: {tier: gold}, expect: {priority: 10}}
- {permits: 2, expect: {weight: 4, ttl: 5s, cost: {tokens: 1}}}
- {ttl_max: 2s, expect: {ttl: 2s}}
- {available: 0, expect: {decision: deny, reason: less than a quarter is free}}
- {permits: 6000, limit: 100000, expect: {decision: refused}}`, 0, "5 of 5 cases passed"},
		{gold, `
- {expect: {weight: 3}}
- {expect: {priority: 1}}
- {expect: {ttl: 1s}}
- {expect: {reason: why}}
- {expect: {cost: {tokens: 2}}}
- {expect: {decision: none}}
- {available: 0, expect: {priority: 0}}
- {permits: 60, expect: {weight: 120}}`, 1, "8 of 8 cases failed"},

		// A case may set the configuration and the time.
		{
			size,
			`[{"config": "bytes 4 tokens", "attributes": {"bytes": 9}, ` +
				`"expect": {"decision": "none", "cost": {"tokens": 3}}}]`,
			0, "passed",
		},
		{size, "- {config: nonsense, expect: {weight: 1}}", 1, "line 1 logged: "},
		{hours, `
- {config: &c open Mon-Fri 08:00-18:00, time: 2026-01-05T09:00:00Z, expect: {decision: allow}}
- {config: *c, time: "2026-01-05 09:00+02:00", expect: {decision: deny}}`, 0, "2 of 2"},

		// Malformed cases are refused.
		{
			hours, "- {time: 2026-01-05 09:00, expect: {weight: 1}}", cli.ExitData,
			"line 1: time must be a date and time with its zone",
		},
		{gold, "- permits: 2", cli.ExitData, "line 1: the case expects nothing"},
		{gold, "- {permits: 0, expect: {weight: 1}}", cli.ExitData, "1 or more"},
		{gold, "- {expect: {wieght: 2}}", cli.ExitData, "unknown field wieght"},
		{gold, "- {expect: {decision: denied}}", cli.ExitData, "decision must be"},
		{gold, "- {name: mine, attributes: {permitd.client: me}, expect: {weight: 1}}", cli.ExitData, "mine: "},
		{gold, "[]", cli.ExitData, "there are no cases"},

		// Entries of the decision log serve as cases too.
		{gold, `[{"request": {}}]`, cli.ExitData, "entry 1: answer.decision"},
		{
			gold, `{"request": {}, "answer": {"decision": "allow", "weight": 2, "ttl_ms": 5000}} {"request"`,
			cli.ExitData, "invalid output",
		},
		{gold, `{"items": [{"answer": {"decision": "fault", "fault": {"kind": "overloaded"}}}], "next": null}
{"answer": {"decision": "allow", "weight": 2, "ttl_ms": 5000}}`, 0, "1 of 1"},

		// Source code is not a module.
		{guests + "c/gold.c", "- expect: {weight: 1}", cli.ExitData, "header"},
	} {
		r := permitd(t, c.cases, "policy", "test", c.module, "-")
		r.expectOutput(t, c.cases, c.code, c.printed)
	}
}

func TestEvalTakesATimeAndSaysWhatTheServerWouldRefuse(t *testing.T) {
	t.Parallel()
	expectRun(t, 0, "outside office hours", "",
		"policy", "eval", "builtin:hours", "--config", "open Mon 08:00-18:00", "--time", "2026-01-05T07:59:00Z")
	for flag, attribute := range map[string]string{
		"--user": "client", "--semaphore": "semaphore", "--holder": "holder",
	} {
		expectRun(t, 0, "weight_exceeds_limit: the weight 101", "",
			"policy", "eval", "builtin:weights", "--config", "attribute permitd."+attribute+"\nx 101", flag, "x")
	}
}

func TestAPolicyIsLoggedReplayedShadowedAndReplaced(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	run := func(want string, args ...string) result {
		t.Helper()
		r := permitd(t, "", append(args, "--url", url)...)
		if r.code != 0 || !strings.Contains(r.out+r.stderr, want) {
			t.Fatalf("%v, want %q: %+v", args, want, r)
		}
		return r
	}
	const first, second = guests + "c/starter.wasm", guests + "c/gold.wasm"

	// The first module is uploaded and bound, and its decision is logged.
	run("", "create", "db", "100")
	expectRun(t, cli.ExitUsage, "leave out --inactive", "", "policy", "put", "p", first, "--inactive", "--url", url)
	old := printedVersion(run("sha256", "policy", "put", "p", first).out)[:12]
	run("", "policy", "bind", "db", "p", "--timeout", "400ms", "--isolation", "fresh")
	run("defaults: --isolation (was fresh)\n", "policy", "bind", "db", "p",
		"--config", "x", "--timeout", "500ms", "--version", old)
	run("", "acquire", "db", "--attr", "tier=silver")
	run("tier=silver (100 of 100 free, 0 waiting)\n  answer    allow 2: only gold pays face value",
		"policy", "log", "p")
	run("only gold pays face value", "ps")

	// A replay of the log passes with the first module, and shows how the second one differs.
	logged := run("", "policy", "log", "p", "--json").out
	var entries []struct{ Request map[string]any }
	err := json.Unmarshal([]byte(logged), &entries)
	if err != nil || !strings.Contains(run("", "ps").out, entries[0].Request["request_id"].(string)) {
		t.Errorf("the log does not name the lease: %s, %v", logged, err)
	}
	expectRun(t, 0, "1 of 1 cases passed", logged, "policy", "test", first, "-")
	changed := permitd(t, logged, "policy", "test", second, "-")
	changed.expectCode(t, "policy test of the second module", 1)
	expectEqual(t, "policy test of the second module", changed.out,
		"#1\tpermits=1 tier=silver\tallow 2: only gold pays face value\tallow 2 ttl 5s\n")

	// The second module runs as a shadow, and is then activated.
	version := printedVersion(run("not active", "policy", "put", "p", second, "--inactive").out)[:12]
	run("", "policy", "shadow", "db", "p", "--version", version, "--timeout", "500ms")
	rows := strings.Split(run(old+"\tactive", "policy", "versions", "p").out, "\n")
	if !strings.HasSuffix(rows[0], "\tdb (pinned)") || !strings.HasPrefix(rows[1], version+"\tinactive") ||
		!strings.HasSuffix(rows[1], "\tdb (shadow)") {
		t.Errorf("policy versions: got %q, want the version that db pins, then %s as its inactive shadow",
			rows, version)
	}
	run("", "acquire", "db")
	testenv.AwaitText(t, "shadow    allow 2 ttl 5s", func() string {
		return run("", "policy", "log", "p", "--differences").out
	})
	run("still pinned to version "+old+": db.", "policy", "put", "p", "--version", version)
	run(old+"\tprevious", "policy", "versions", "p")
}

// printedVersion returns the SHA-256 in the output of policy put. Lists show its first 12 digits.
func printedVersion(out string) string { return strings.Fields(out)[1] }

// writeRecursivePolicy writes a policy that calls a function once more for each permit, and returns its path.
func writeRecursivePolicy(t *testing.T) string {
	t.Helper()
	const i64 = wasmtest.Int64
	m := &wasmtest.Builder{Memories: [][]byte{{0, 1}}}
	permits := wasmtest.Local(0)
	down := m.Func(i64, "", permits, wasmtest.IfZero64, wasmtest.Return, wasmtest.End,
		permits, wasmtest.Const64(1), wasmtest.Sub64, wasmtest.Call(m.Next()))
	m.Export("memory", 2, 0)
	m.Export("permitd_abi_v1", 0, m.Func("", ""))
	m.Export("evaluate", 0, m.Func(i64+i64+i64+i64, i64, permits, wasmtest.Call(down), wasmtest.Const64(1)))
	path := filepath.Join(t.TempDir(), "recursive.wasm")
	if err := os.WriteFile(path, m.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// The module loops if 77 permits are requested.
func TestEvalWarnsOfAModuleThatExceedsTheTimeout(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const i64 = wasmtest.Int64
	m := &wasmtest.Builder{Memories: [][]byte{{0, 1}}}
	m.Export("memory", 2, 0)
	m.Export("permitd_abi_v1", 0, m.Func("", ""))
	m.Export("evaluate", 0, m.Func(i64+i64+i64+i64, i64, wasmtest.Local(0), wasmtest.Const64(77), wasmtest.Sub64,
		wasmtest.IfZero64, wasmtest.Forever, wasmtest.End, wasmtest.Const64(1)))

	r := permitd(t, "", "policy", "eval", testenv.TempFile(t, m.Bytes()), "--permits", "77")

	r.expectStderr(t, "eval", 0, "slow: the module needs more than 50ms")
}

// A recursion of 2,500 calls is too deep for the interpreter, but not for compiled code.
func TestACaseThatOnlyWorksCompiledPassesWithAWarning(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	cases := `
- {name: shallow, permits: 1500, limit: 5000, timeout: 500ms, expect: {weight: 1}}
- {name: deep, permits: 2500, limit: 5000, timeout: 500ms, expect: {weight: 1}}`

	r := permitd(t, cases, "policy", "test", writeRecursivePolicy(t), "-")

	if r.code != 0 || r.out != "2 of 2 cases passed\n" {
		t.Errorf("got %+v, want the exit code 0 and two passes", r)
	}
	if want := "warning: deep fails while"; !strings.Contains(r.stderr, want) {
		t.Errorf("got the warnings %q, want %q", r.stderr, want)
	}
}

func TestPolicyRollbackPointsToPut(t *testing.T) {
	t.Parallel()
	expectRun(t, cli.ExitUsage, "permitd policy put POLICY --version", "", "policy", "rollback", "gold")
	expectRun(t, cli.ExitUsage, "permitd policy put POLICY --version", "",
		"policy", "rollback", "gold", "--version", "01234567")
}
