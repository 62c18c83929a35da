package clitests

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/policies/wasm/wasmtest"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// With --definitions, policy eval and policy test ask the policies of a semaphore in a file. The module gold doubles
// the weight and sets a TTL of 5 s, except for the tier gold. Its inactive version sets no TTL. The module crash
// fails at the weight 2.

const definitionsWithLists = `policies:
  gold: {file: gold.wasm, inactive: [starter.wasm]}
  crash: {file: crash.wasm}
x-steps:
  - &size {name: builtin:size, config: bytes 1000, timeout: 500ms}
  - &tiers {name: builtin:weights, config: "attribute tier\nbanned 0\nsilver 3 # the usual", timeout: 500ms}
  - &gold {name: gold, timeout: 500ms}
semaphores:
  uploads: {limit: 20, policy: [*size, *tiers, *gold], shadow: {name: builtin:size, config: bytes 1}}
  reversed: {limit: 20, ttl: 2s, ttl_max: 3s, policy: [*gold, *size]}
  single: {limit: 20, policy: *size}
  plain: {limit: 3}
  pinned: {limit: 20, policy: [*size, {name: gold, version: STARTER, timeout: 500ms}]}
  observed: {limit: 4, observe_only: true, policy: [*size, *gold]}
  capped: {limit: 20, share_by: tier, share_max: 4, share_overrides: {gold: 12}, policy: [*size, *gold]}
  slots: {slots: [a, b, c, d, e, f, g, h], disabled_slots: [a, b, c, d, e, f, g], policy: [*size, *gold]}
  lenient: {limit: 20, policy: [*size, {name: crash, on_fault: allow_requested, timeout: 500ms}, *gold]}
  strict: {limit: 20, policy: [*tiers, {name: crash, timeout: 500ms}, *gold]}
  metered:
    limit: 20
    budgets: {tokens: {rate: 1G/s, burst: 9}}
    policy: [{name: builtin:size, config: bytes 1000 tokens, timeout: 500ms}, *tiers]
  jobs/declared: {limit: 2, policy: *tiers}
  night:
    limit: 20
    policy:
      - *size
      - {name: builtin:hours, config: "zone Europe/Paris\nopen Mon-Fri 08:00-18:00\noutside times 3", timeout: 500ms}
templates:
  jobs/*: {limit: 8, policy: [*size, *gold]}
  jobs/eu/*: {limit: 30, policy: [*size, *tiers]}
`

// writeDefinitions writes a file of definitions beside its modules, and returns its path.
func writeDefinitions(t *testing.T, text string) string {
	dir := t.TempDir()
	for name, source := range map[string]string{
		"gold.wasm":    guests + "c/gold.wasm",
		"starter.wasm": guests + "c/starter.wasm",
	} {
		testenv.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(readFile(t, source)), 0o600))
	}
	testenv.NoError(t, os.WriteFile(filepath.Join(dir, "crash.wasm"), crashingModule(), 0o600))
	text = strings.ReplaceAll(text, "STARTER", sha256Hex(readFile(t, guests+"c/starter.wasm"))[:12])
	path := filepath.Join(dir, "limits.yaml")
	testenv.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// crashingModule returns a policy that divides 0, which means no opinion, by the weight so far minus 2.
func crashingModule() []byte {
	const kindFunction, kindMemory = 0, 2
	onePage, requested, subtract, divide := []byte{0, 1}, []byte{0x20, 0}, []byte{0x7d}, []byte{0x7f}
	m := &wasmtest.Builder{Memories: [][]byte{onePage}}
	m.Export("memory", kindMemory, 0)
	m.Export("permitd_abi_v1", kindFunction, m.Func("", ""))
	m.Export("evaluate", kindFunction, m.Func(strings.Repeat(wasmtest.Int64, 4), wasmtest.Int64,
		wasmtest.Const64(0), requested, wasmtest.Const64(2), subtract, divide))
	return m.Bytes()
}

// serversAnswer sends a request to a server, and returns what became of it as the field expect of a case.
func serversAnswer(t *testing.T, c *client.Client, name string, request client.Request) map[string]any {
	t.Helper()
	lease, err := c.Acquire(t.Context(), name, request)
	if p, ok := errors.AsType[*client.Problem](err); ok {
		switch {
		case p.Kind == "denied_by_policy":
			return map[string]any{"decision": "deny", "reason": p.Reason}
		case p.Kind == "policy_failed" && strings.Contains(p.Detail, "failed: trap"):
			return map[string]any{"decision": "fault"}
		case p.Kind == "policy_failed", p.Kind == "weight_exceeds_limit", p.Kind == "cost_exceeds_burst":
			return map[string]any{"decision": "refused"}
		}
	}
	testenv.NoError(t, err)
	testenv.NoError(t, lease.Release())
	ttl := fmt.Sprint(lease.TTLMS, "ms")
	if ttl == "30000ms" || ttl == "2000ms" { // These are the TTLs of the definitions, so no policy has set one.
		ttl = "0s"
	}
	granted := lease.Permits[0]
	return map[string]any{"decision": "allow", "weight": granted.Weight, "ttl": ttl, "cost": granted.Cost}
}

// What a real server does with each request becomes the expectation of a case for the same file.
func TestAFileDecidesAsAServerThatHasImportedIt(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	path := writeDefinitions(t, definitionsWithLists)
	url := serve(t, "--data", inMemory)
	mustRun(t, "import", path, "--url", url)
	c, err := client.New(client.Config{URL: url})
	testenv.NoError(t, err)
	defer c.Close()

	decisions := map[any]bool{}
	for name := range strings.FieldsSeq("uploads reversed single plain pinned observed capped slots lenient strict " +
		"metered jobs/declared jobs/a jobs/eu/a") {
		var cases []map[string]any
		for _, permits := range []int{2, 5} {
			for _, tier := range []string{"gold", "silver", "banned"} {
				for _, bytes := range []string{"", "1500", "5000", "10500", "25000", "9999999", "lots"} {
					attributes := map[string]string{"tier": tier, "bytes": bytes}
					maps.DeleteFunc(attributes, func(_, value string) bool { return value == "" })
					expect := serversAnswer(t, c, name, client.Request{Permits: permits, Attributes: attributes})
					decisions[expect["decision"]] = true
					cases = append(cases, map[string]any{"permits": permits, "attributes": attributes, "expect": expect})
				}
			}
		}
		text, err := json.Marshal(cases)
		testenv.NoError(t, err)

		r := permitd(t, string(text), "policy", "test", "--definitions", path, "--semaphore", name, "-")

		r.expectOutput(t, name, 0, "42 of 42 cases passed")
	}
	if len(decisions) != 4 {
		t.Errorf("got the decisions %v from the server, want allow, deny, refused and fault", decisions)
	}
}

func TestEvalShowsTheResultAndEachStep(t *testing.T) {
	t.Parallel()
	path := writeDefinitions(t, definitionsWithLists)
	for flags, want := range map[string]string{
		"uploads --attr bytes=2500 --attr tier=gold": `allow 3
priority  10
step 1    builtin:size: allow 3
step 2    builtin:weights: none 3
step 3    gold: allow 3 priority 10
`,
		"uploads --attr bytes=7000 --attr tier=silver": `allow 21
refused   weight_exceeds_limit: the weight 21 is above the limit of 20
step 1    builtin:size: allow 7
step 2    builtin:weights: allow 21
`,
		"jobs/a --available 1": `deny
reason    less than a quarter is free
step 1    builtin:size: none 1
step 2    gold: deny: less than a quarter is free
`,
		// In July, Paris is two hours ahead of UTC.
		"night --attr bytes=2000 --time 2027-07-05T15:59:00Z": `allow 2
step 1    builtin:size: allow 2
step 2    builtin:hours: none 2
`,
		"night --attr bytes=2000 --time 2027-07-05T16:00:00Z": `allow 6
step 1    builtin:size: allow 2
step 2    builtin:hours: allow 6
`,
	} {
		out := mustRun(t, append([]string{"policy", "eval", "--definitions", path, "--semaphore"}, strings.Fields(flags)...)...)

		expectEqual(t, flags, out, want)
	}

	var got policies.Outcome
	out := mustRun(t, "policy", "eval", "--definitions", path, "--semaphore", "lenient", "--permits", "2", "--json")
	testenv.NoError(t, json.Unmarshal([]byte(out), &got))
	if got.Weight != 4 || got.Fault != nil || len(got.Steps) != 3 || got.Steps[1].Fault.Kind != "trap" {
		t.Errorf("got %s, want the weight 4, and a trap only in the second of three steps", out)
	}
}

func TestMistakesWithDefinitionsAreExplained(t *testing.T) {
	t.Parallel()
	path := writeDefinitions(t, `policies:
  gold: {file: gold.wasm}
  text: {module: !!binary AAAA}
semaphores:
  db: {limit: 10, policy: {name: builtin:size, config: bytes 1000, timeout: 500ms}}
  plain: {limit: 10}
  remote: {limit: 10, policy: [{name: gold}, {name: elsewhere}]}
  stale: {limit: 10, policy: {name: gold, version: STARTER}}
  invalid: {limit: 10, max_waiters: -1}
  refused: {limit: 10, policy: [{name: gold}, {name: builtin:size, config: nonsense}]}
  unusable: {limit: 10, policy: {name: text}}
  tried: {limit: 10, policy: {name: gold}, shadow: {name: gold, version: STARTER}}
  east: {limit: 10, policy: {name: builtin:hours, config: "zone EST\nopen 1-7 00:00-24:00"}}`)
	const eval, test = "policy eval --definitions FILE --semaphore ", "policy test --definitions FILE --semaphore "
	pin := sha256Hex(readFile(t, guests+"c/starter.wasm"))[:12]
	const logged = `{"request":{},"answer":{"decision":"allow","weight":1}}`
	for _, c := range []struct {
		line, in string
		code     int
		stderr   string
	}{
		{eval + "plain", "", 0, "plain has no policy in the file"},
		{eval + "dB", "", cli.ExitUsage, `neither a semaphore "dB" nor a template`},
		{eval + "remote", "", cli.ExitData, "line 7: remote: the file lacks the policy elsewhere (version: active)"},
		{eval + "stale", "", cli.ExitData, "line 8: stale: the file lacks the policy gold (version: " + pin},
		{eval + "tried", "", cli.ExitData, "line 12: tried: the file lacks the policy gold (version: " + pin},
		{eval + "east", "", 0, "EST is UTC-05:00 all year"},
		{eval + "invalid", "", cli.ExitData, "line 9: invalid: "},
		{eval + "refused", "", cli.ExitData, "refused: step 2, builtin:size: "},
		{eval + "unusable", "", cli.ExitData, "unusable: step 1, text: "},
		{eval + "db --permits 10001", "", cli.ExitUsage, "permits"},
		{eval + "db --limit 5", "", cli.ExitUsage, "limit"},
		{eval + "db --config x", "", cli.ExitUsage, "config"},
		{eval + "db builtin:size", "", cli.ExitUsage, "usage: permitd policy eval --definitions FILE --semaphore NAME"},
		{"policy eval --definitions FILE", "", cli.ExitUsage, "--semaphore NAME"},
		{"policy eval --semaphore db", "", cli.ExitUsage, "usage: permitd policy eval FILE"},
		{"policy test builtin:size - --semaphore db", "", cli.ExitUsage, "definitions"},
		{test + "db", "", cli.ExitUsage, "--semaphore NAME CASES..."},
		{test + "db -", "- {attributes: {bytes: 2000}, expect: {weight: 3}}", 1, "line 1: step 1    builtin:size: allow 2"},
		{test + "db -", "- {limit: 100, expect: {weight: 1}}", cli.ExitData, "line 1: with --definitions, that file sets"},
		{test + "db -", "- {semaphore: plain, expect: {weight: 1}}", cli.ExitData, `for the semaphore "plain"`},
		{test + "db -", "- {expect: {weight: 1}}\n- {waiting: -1, expect: {weight: 1}}", cli.ExitData, "line 2: "},
		{test + "db -", logged, cli.ExitData, "only written cases"},
		{test + "refused -", "- {expect: {weight: 1}}", cli.ExitData, "permitd: refused: step 2"},
	} {
		args := strings.Fields(c.line)
		if at := slices.Index(args, "FILE"); at >= 0 {
			args[at] = path
		}

		permitd(t, c.in, args...).expectStderr(t, c.line+" "+c.in, c.code, c.stderr)
	}
}
