package clitests

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	neturl "net/url"
	"strings"
	"sync"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// import --dry-run says what a file would change, and import --prune also removes what the file lacks.
// expectRun takes the wanted exit code, a text that must be printed, the standard input, and the arguments.

// expectImport imports a file, and checks that this succeeds and prints exactly want. It returns the warnings.
func expectImport(t *testing.T, url, file, want string, flags ...string) string {
	t.Helper()
	r := permitd(t, file, append([]string{"import", "-", "--url", url}, flags...)...)
	if r.code != 0 || r.out != want {
		t.Errorf("import %q: %+v; want %q", flags, r, want)
	}
	return r.stderr
}

func versionOf(wasm []byte) string { return fmt.Sprintf("%x", sha256.Sum256(wasm)) }

// startInterceptor returns the URL of a proxy that shows each request to see before it passes it on.
func startInterceptor(t *testing.T, url string, see func(*http.Request)) string {
	target, _ := neturl.Parse(url)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		see(r)
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	return front.URL
}

// everyField is a file that sets the fields of a definition, in unusual spellings.
const everyField = `semaphores:
  llm:
    ttl: 120 s
    ttl_max: 1d
    max_waiters: 1e3
    min_hold: 1000ms
    hold_max: PT1H
    expires_in: 2w
    backoff_max: 5 min
    priority_step: 60s
    description: a, b
    share_by: tenant
    share_max: 2
    share_overrides: {010: 2_5}
    budgets: {tokens: {rate: 2M/day, burst: 9, debt_max: 3}, daily: {quota: 5k, per: day, zone: Asia/Tokyo, counts: tokens}}
    share_budgets: {"*": {tokens: {rate: 0.5/s}}, acme: {}}
    policy: {name: "builtin:size", config: bytes 4 tokens, timeout: 0.1s, on_fault: unavailable, isolation: fresh}
    shadow: {name: "builtin:hours", config: "open Mon-Fri 22:00-06:00", timeout: 0}
  gpu: {slots: [a, b], disabled_slots: [b], backoff_max: 0, paused: yes}
  short: {limit: 1, ttl_max: 10s, backoff_max: 0, budgets: {}, policy: {}}
templates:
  jobs/*: {limit: 1, ttl: 2h}
`

func TestADryRunTellsWhatTheImportAndTheAuditLogWill(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	size := policies.BuiltinModule("builtin:size")
	mustRunAll(t, url, "create llm 5", "acquire short --limit 1 --ttl 1h")
	file := everyField + "policies: {p: {module: !!binary " + base64.StdEncoding.EncodeToString(size) + "}}"
	before := exportOf(t, url)

	// The dry run changes nothing, and prints a line for each entry.
	lines := strings.Split(permitd(t, file, "import", "-", "--dry-run", "--url", url).out, "\n")
	expectEqual(t, "the export after the dry run", exportOf(t, url), before)
	if events := mustRun(t, "events", "--url", url); strings.Count(events, "\tanonymous\t") != 1 {
		t.Fatalf("got the audit log\n%s\nwant only the user's action that created llm", events)
	}
	if len(lines) != 6 {
		t.Fatalf("got %q, want five lines and the empty rest", lines)
	}
	for i, want := range []string{
		"would upload the policy p: version none → " + versionOf(size)[:12],
		`would declare gpu: backoff_max 0s, disabled_slots ["b"], limit 2, paused, slots ["a","b"]`,
		"would change llm: backoff_max none → 5m, ",
		"would change short: backoff_max none → 0s, ttl 30s → 10s, ttl_max 1h → 10s, declared false → true",
		"would declare the template jobs/*: limit 1, ttl 2h, ttl_max 2h",
	} {
		if !strings.HasPrefix(lines[i], want) {
			t.Errorf("got the line %q, want it to begin with %q", lines[i], want)
		}
	}

	// The import makes those changes, and the audit log describes them in the same words.
	warnings := expectImport(t, url, file,
		"uploaded the policy p\ndeclared gpu\nchanged llm\nchanged short\ndeclared the template jobs/*\n")
	if warnings != "" {
		t.Errorf("import: got the warnings %q, want none", warnings)
	}
	events := strings.Replace(mustRun(t, "events", "--url", url), "share_max 0 →", "share_max none →", 1)
	for change := range strings.SplitSeq(strings.TrimPrefix(lines[2], "would change llm: "), ", ") {
		if !strings.Contains(events, change) {
			t.Errorf("the audit log lacks %q: %s", change, events)
		}
	}

	// Afterwards, neither the file nor an export would change anything.
	expectEqual(t, "import --dry-run --prune", expectImport(t, url, file, "", "--dry-run", "--prune"),
		"permitd: nothing would change\n")
	expectImport(t, url, mustRun(t, "export", "--url", url), "", "--dry-run", "--prune")
	expectRun(t, cli.ExitData, "the limit stays 1000000", "semaphores: {llm: {limit: 1}}",
		"import", "-", "--dry-run", "--url", url)
}

// Under ci/, the file names only ci/kept. The server has more semaphores and templates there: idle, held, awaited and
// paused ones. Pruning ci/ removes the idle ones and the policies of ci/kept, and touches nothing outside ci/.
func TestPruneRemovesWhatTheFileLacksUnlessItIsInUse(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	const bound = `{limit: 1, policy: {name: "builtin:size", config: b 1, timeout: 500ms}, ` +
		`shadow: {name: "builtin:size", config: b 2}}`
	const file = "semaphores: {ci/kept: {limit: 1}, other: {limit: 1}}"
	expectRun(t, 0, "", "semaphores: {ci/kept: "+bound+", other: "+bound+"}", "import", "-", "--url", url)
	mustRunAll(t, url,
		"create ci/old 3", "create outside 1",
		"create ci/held 1", "acquire ci/held --ttl 1h",
		"create ci/paused 1", "pause ci/paused",
		"create ci/awaited 1 --disabled-slots 0", "consume ci/created --limit 1", "acquire ci/kept --ttl 1h",
		"template put ci/old/* 2", "consume ci/old/idle",
		"template put ci/busy/* 1", "acquire ci/busy/1 --ttl 1h", "create ci/busy/own 2",
		"template put ci/one/* 1", "pause ci/one/1",
		"template put ci/all/* 1", "pause ci/all/*",
		"template put c*x 1")
	waiter := make(chan result)
	go func() { waiter <- permitd(t, "", "acquire", "ci/awaited", "--wait", "1h", "--url", url) }()
	awaitOutput(t, "\twaits\t", "queue", "ci/awaited", "--url", url)

	// Wrong flags, empty or invalid files and a dry run change nothing.
	before := exportOf(t, url)
	for flags, wantText := range map[string]string{
		"--prefix=ci/": "not a filter", "--prune --prefix=": "a name prefix", "--prune --prefix=ci/*": "without a *",
	} {
		expectRun(t, cli.ExitUsage, wantText, file,
			append([]string{"import", "-", "--url", url}, strings.Fields(flags)...)...)
	}
	for _, empty := range []string{"", "# permitd export\n", "semaphores: {}\ntemplates:"} {
		expectRun(t, cli.ExitData, "the file has no semaphores", empty, "import", "-", "--prune", "--url", url)
	}
	expectRun(t, cli.ExitData, `no semaphore or template under "out"`, file,
		"import", "-", "--prune", "--prefix", "out", "--url", url)
	expectRun(t, cli.ExitData, "with its unit", "semaphores: {ci/kept: {limit: 1, ttl: 5}}",
		"import", "-", "--prune", "--url", url)
	dry := expectImport(t, url, file,
		`would change ci/kept: policy.config "b 1" → none, policy.name builtin:size → none, `+
			`policy.timeout 500ms → none, shadow.config "b 2" → none, shadow.name builtin:size → none
would skip ci/awaited: it is awaited
would remove ci/busy/own: limit 2 → the template ci/busy/* (limit 1)
would skip ci/held: it is held
would remove ci/old: limit 3
would skip ci/paused: it is paused
would skip the template ci/all/*: it is paused
would skip the template ci/busy/*: ci/busy/1 is held
would remove the template ci/old/*: limit 2
would skip the template ci/one/*: ci/one/1 is paused
`, "--prune", "--prefix", "ci/", "--dry-run")
	if exportOf(t, url) != before {
		t.Fatal("the export has changed, want no change before the real import")
	}

	// The real import does what the dry run announced.
	r := permitd(t, file, "import", "-", "--prune", "--prefix", "ci/", "--url", url)
	const kept = "permitd: warning: line 1: other: the server has the FIELD builtin:size, which the file lacks, " +
		"and keeps it; to remove it, write `FIELD: null`\n"
	want := "permitd: warning: line 1: ci/kept: ci/kept no longer asks the policy builtin:size\n" +
		strings.ReplaceAll(kept, "FIELD", "policy") + strings.ReplaceAll(kept, "FIELD", "shadow") +
		"permitd: warning: once they are removed, a caller can create these again, with a limit of its own: " +
		"ci/old, ci/old/*\n"
	if r.code != 0 || r.stderr != want {
		t.Errorf("got the exit code %d and %q, want 0 and %q", r.code, r.stderr, want)
	}
	if dry != want {
		t.Errorf("the dry run warned %q, want %q", dry, want)
	}
	if strings.Count(r.out, "skipped ") != 6 || strings.Count(r.out, "removed ") != 3 {
		t.Errorf("got %s, want 6 skipped and 3 removed", r.out)
	}
	after := mustRun(t, "export", "--all", "--url", url)
	for text, count := range map[string]int{
		"ci/old": 0, "ci/busy/own": 0, "builtin:size": 2, "outside": 1, "ci/created": 1, "c*x": 1, "ci/held": 1,
	} {
		if strings.Count(after, text) != count {
			t.Errorf("the export has %q %d times, want %d:\n%s", text, strings.Count(after, text), count, after)
		}
	}
	expectRun(t, 0, "semaphore_deleted\tci/old\t\timport --prune (limit 3)", "", "events", "--url", url)
	mustRunAll(t, url, "edit ci/awaited --disabled-slots=")
	(<-waiter).expectCode(t, "the waiter", 0)
}

func TestARestrictedTokenPrunesOnlyItsOwnNames(t *testing.T) {
	t.Parallel()
	admin := permitd(t, "", "token", "new", "admin", "--scopes", "read,operate")
	ci := permitd(t, "", "token", "new", "ci", "--scopes", "read,operate", "--semaphores", "ci/*")
	url := serve(t, "--data", inMemory, "--tokens", testenv.TempFile(t, admin.out+ci.out))
	const file = "semaphores: {ci/a: {limit: 1}, ci/b: {limit: 1}, db: {limit: 1}}\ntemplates: {'*': {limit: 1}}"
	expectRun(t, 0, "", file, "import", "-", "--url", url, "--token", admin.stderr)
	expectRun(t, cli.ExitForbidden, "not for the semaphore db", file,
		"import", "-", "--prune", "--url", url, "--token", ci.stderr)
	expectImport(t, url, "semaphores: {ci/a: {limit: 1}}", "removed ci/b\n", "--prune", "--token", ci.stderr)
}

// An operator pauses both semaphores just before the import's first write, which expects revision 1.
func TestWhatHappensDuringAnImportIsNotUndone(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 1", "create old 1")
	meanwhile := sync.OnceFunc(func() { mustRunAll(t, url, "pause db", "pause old") })
	front := startInterceptor(t, url, func(r *http.Request) {
		if r.Header.Get("If-Match") == `"1"` {
			meanwhile()
		}
	})
	expectImport(t, front, "semaphores: {db: {limit: 2}}", "changed db\nskipped old: it is paused\n", "--prune")
	expectRun(t, 0, "db\t2\t0\t2\t0\t0s\tpaused", "", "ls", "--url", url)
}

func TestNothingInAFileIsSilentlyIgnored(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const size = `{name: "builtin:size", config: bytes 1}`
	expectImport(t, url,
		"semaphores: {db: {limit: 1, paused: true, policy: "+size+"}}\ntemplates: {jobs/*: {limit: 1}}",
		"declared db\ndeclared the template jobs/*\n")
	expectImport(t, url, "semaphores: {db: {limit: 1}}", "")
	expectImport(t, url, "semaphores: {db: {limit: 1, policy: null}}", "changed db\n")
	mustRunAll(t, url, "pause jobs/paused")
	expectRun(t, 0, "limit 1, paused", "semaphores: {jobs/paused: {limit: 1}}",
		"import", "-", "--dry-run", "--url", url)
	for _, c := range []struct{ entry, wantWarning string }{
		{"db: {limit: 1, paused: false}", "db: it stays paused"},
		{"a: {limit: 1, max_waiters: 0}", "a: max_waiters is 0, which does not mean none"},
		{"a: {limit: 1, hold_max: }", "a: hold_max is blank"},
		{"a: {limit: 0, budgets: {t: {rate: 1/s}}}", "a: limit is 0,"},
		{"a: {budgets: {t: {rate: 1/s, debt_max: 0}}}", "a: budgets.t.debt_max is 0,"},
		{"a*: {limit: 1}", "a*: a* is the literal name"},
		{"'a ': {limit: 1}", `a : the spaces around "a "`},
		{"jobs/new: {limit: 2}", "jobs/new: once declared, jobs/new no longer follows the template jobs/*"},
		{"a: {limit: 1, policy: " + size + ", shadow: " + size + "}", "a: the shadow is ignored"},
		{
			"a: {limit: 1, shadow: {name: 'builtin:size', config: b 1 t}}",
			`a: builtin:size, line 1 (b 1 t): there is no budget "t"`,
		},
	} {
		file := "semaphores:\n  " + c.entry
		expectRun(t, 0, "warning: line 2: "+c.wantWarning, file, "import", "-", "--dry-run", "--url", url)
	}
}

func TestATemplateThatIsRenamedKeepsWhatItsNamesHaveSpent(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const slow = ": {budgets: {calls: {rate: 1/300d}}}}"
	expectImport(t, url, "templates: {key/*"+slow, "declared the template key/*\n")
	mustRunAll(t, url, "consume key/a", "create key/own --budget calls=1/300d", "consume key/own")
	expectImport(t, url, "templates: {key*"+slow,
		"declared the template key*\nremoved the template key/* → the template key* (limit 1000000)\n"+
			"removed key/own → the template key* (limit 1000000)\n", "--prune")
	for _, name := range []string{"key/a", "key/own"} {
		expectRun(t, cli.ExitNoPermit, "has too little left", "", "consume", name, "--url", url)
	}
}

func TestAnImportThatChangesNothingIsNoAct(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	expectRun(t, 0, "declared llm", everyField, "import", "-", "--url", url)
	front := startInterceptor(t, url, func(r *http.Request) {
		// A write that expects an impossible revision only validates.
		if r.Method != http.MethodGet && r.Header.Get("If-Match") != fmt.Sprintf(`"%d"`, int64(math.MaxInt64)) {
			t.Errorf("got %s %s, want only requests that read or check", r.Method, r.URL)
		}
	})
	expectImport(t, front, everyField, "", "--prune")
}

func TestAChangeThatDeclaresANameSaysSo(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "acquire made --limit 1")
	for _, command := range []string{"pause", "resume"} {
		r := permitd(t, "", command, "made", "--url", url)
		r.expectCode(t, command, 0)
		r.expectSilence(t, command)
	}
	expectRun(t, 0, "made is declared now, so import --prune removes it", "", "resize", "made", "2", "--url", url)
}

func TestAnImportWarnsOfWhatItDoesToATemplatesPause(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "template put ci/* 1", "pause ci/*", "template put db/* 1")
	const ends = "takes from the template ci/* are no longer paused"
	for file, wantText := range map[string]string{
		"semaphores: {ci/a: {limit: 1}}":                "ci/a stays paused",
		"semaphores: {ci/a: {limit: 1, paused: false}}": "ci/a stays paused",
		"semaphores: {ci/a: {limit: 1, paused: true}}":  "",
		"semaphores: {db/a: {limit: 1}}":                "",
		"templates: {ci/a/*: {limit: 1}}":               "ci/a/* begins paused",
		"templates: {'*/gpu': {limit: 1}}":              ends,
		"templates: {ci/a/*: {limit: 1, paused: true}}": "",
		"templates: {ci/*: {limit: 2}}":                 "still paused: the template ci/*",
		"templates: {c*: {limit: 1}}":                   "",
		"templates: {db/a/*: {limit: 1}}":               "",
	} {
		r := permitd(t, file, "import", "-", "--dry-run", "--url", url)
		r.expectStderr(t, file, 0, wantText)
		if wantText == "" {
			expectAbsent(t, file, r.stderr, "paused")
		} else {
			expectContains(t, file, r.stderr, "paused")
		}
	}
}

// Just before the import's first write, one template gets a holder and another is paused, so both must stay. old/* can
// go, because its held name moves to the new template old/a/*.
func TestPruneLooksAtTemplatesAfterTheChanges(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 1", "template put held/* 1", "template put paused/* 1", "template put old/* 1",
		"acquire old/a/1 --ttl 1h")
	meanwhile := sync.OnceFunc(func() { mustRunAll(t, url, "acquire held/1 --ttl 1h", "pause paused/*") })
	front := startInterceptor(t, url, func(r *http.Request) {
		if r.Header.Get("If-Match") == `"1"` {
			meanwhile()
		}
	})
	const file = "semaphores: {db: {limit: 2}}\ntemplates: {old/a/*: {limit: 1}}"
	expectRun(t, 0, "would remove the template old/*", file, "import", "-", "--prune", "--dry-run", "--url", url)
	expectImport(t, front, file, `changed db
declared the template old/a/*
skipped the template held/*: held/1 is held
removed the template old/*
skipped the template paused/*: it is paused
`, "--prune")
}

func TestPruneTellsOfANewLimitAndOfALostBalance(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const quota = "{budgets: {calls: {quota: 10, per: month}}}"
	expectRun(t, 0, "", "semaphores: {h/big: {limit: 50}, full: "+quota+", spent: "+quota+"}",
		"import", "-", "--url", url)
	mustRunAll(t, url, "consume spent --cost calls=3")
	printed := expectImport(t, url, "templates: {h/*: {limit: 1}}",
		"declared the template h/*\nremoved full\nremoved h/big → the template h/* (limit 1)\nremoved spent\n",
		"--prune")
	if !strings.Contains(printed, "spent has used 3 of the quota calls") || strings.Count(printed, "quota") != 1 {
		t.Errorf("import --prune: got %q, want one warning about quotas: that spent has used 3 calls", printed)
	}
}
