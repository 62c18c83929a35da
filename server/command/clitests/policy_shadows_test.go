package clitests

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

// A shadow is a second policy that sees requests but decides nothing. policy log --differences lists the requests on
// which it disagreed, and policy test replays a log against a module.

func TestAnUnchangedPolicyPassesItsLogWhileAShadowIsBound(t *testing.T) {
	t.Parallel()
	const starter, size = guests + "c/starter.wasm", guests + "c/size.wasm"
	url := serve(t, "--data", inMemory)
	run := func(args ...string) string { return mustRun(t, append(args, "--url", url)...) }
	run("create", "db", "50", "--share-by", "user", "--share-max", "2")
	run("policy", "put", "p", starter)
	run("policy", "bind", "db", "p", "--timeout", "500ms")
	version := printedVersion(run("policy", "put", "p", size, "--inactive"))
	run("policy", "shadow", "db", "p", "--version", version, "--config", "rows 1", "--timeout", "500ms")
	awaitDifferences := func(count string) result {
		want := "the shadow of db differed on " + count + " requests since 20" // The 20 begins the year.
		hasCount := func(r result) bool { return strings.Contains(r.stderr, want) }
		return awaitResult(t, want, hasCount, "policy", "log", "p", "--differences", "--json", "--url", url)
	}
	awaitDifferences("0 of 0")

	// The shadow weighs this request as 7 permits, which is above the tenant's cap of 2.
	run("acquire", "db", "--attr", "rows=7")
	ofShadow := awaitDifferences("1 of 1").out
	expectContains(t, "the log of differences", ofShadow, "gives at most 2 permits")

	// Each module passes a replay of its own log.
	for module, log := range map[string]string{
		starter: run("policy", "log", "p", "--json"),
		size:    ofShadow,
	} {
		r := permitd(t, log, "policy", "test", module, "-")
		if r.code != 0 || !strings.Contains(r.out, "1 of 1 cases passed") {
			t.Errorf("policy test %s: got %+v, want exit code 0 and 1 of 1 cases passed", module, r)
		}
	}

	const observed = `{"request":{"limit":1,"observe_only":true},"answer":{"decision":"allow","weight":2}}`
	r := permitd(t, observed, "policy", "test", starter, "-")
	r.expectCode(t, "a weight above the limit of a semaphore that only observes", 0)
}

// The command asks twice: for the counts and for the entries. Here the shadow differs once more before each request.
func TestPolicyLogListsEveryDifferenceThatItCounts(t *testing.T) {
	t.Parallel()
	server := serve(t, "--data", inMemory)
	mustRun(t, "create", "db", "50", "--url", server)
	mustRun(t, "policy", "shadow", "db", "builtin:size", "--config", "rows 1", "--timeout", "500ms", "--url", server)
	front := inFrontOf(t, server, func(http.ResponseWriter, *http.Request) bool {
		id, _, _ := strings.Cut(mustRun(t, "acquire", "db", "--attr", "rows=7", "--url", server), ".")
		awaitOutput(t, "lease="+id, "policy", "log", "builtin:size", "--differences", "--url", server)
		return false
	})

	r := permitd(t, "", "policy", "log", "builtin:size", "--differences", "--url", front)

	var counted int
	if _, err := fmt.Sscanf(r.stderr, "permitd: the shadow of db differed on %d of", &counted); err != nil {
		t.Fatalf("got %+v, want a count of differences: %v", r, err)
	}
	if listed := strings.Count(r.out, "rows=7"); counted == 0 || listed < counted {
		t.Errorf("got %d entries for %d counted differences, want an entry for each: %+v", listed, counted, r)
	}
}

func TestPolicyLogPointsToAShadowOfAnotherName(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 50", "create other 50",
		"policy put gold "+guests+"c/gold.wasm", "policy put next "+guests+"c/starter.wasm",
		"policy put unrelated "+guests+"c/starter.wasm",
		"policy bind db gold", "policy shadow db next", "policy shadow other unrelated")

	r := permitd(t, "", "policy", "log", "gold", "--differences", "--url", url)

	const want = "the shadow of db is next, so see `permitd policy log next --differences`"
	if !strings.Contains(r.stderr, want) || strings.Contains(r.stderr, "unrelated") {
		t.Errorf("got %+v, want only the pointer %q", r, want)
	}
}

// Each line runs after the ones above it. At first, uploads has the list of builtin:size and gold.
func TestTheChangeThatMakesAShadowRunLastSaysSo(t *testing.T) {
	t.Parallel()
	url, run := serveList(t)
	const notice = "no step is named builtin:weights, so the shadow runs after the last step"
	for _, c := range []struct {
		line    string
		notices int
	}{
		{"policy shadow uploads builtin:size --config 'bytes 1'", 0},
		{"policy shadow uploads " + addBanned, 1},
		{"resize uploads 30", 0},
		{"policy bind uploads gold --remove", 0}, // The shadow now stands in for the only policy.
		{"policy bind uploads " + addGold + " --add", 1},
		{"policy shadow uploads --none", 0},
	} {
		if r := run(c.line); r.code != 0 || strings.Count(r.stderr, notice) != c.notices {
			t.Errorf("%s: got %+v, want %d times %q", c.line, r, c.notices, notice)
		}
	}

	const file = `templates:
  jobs/*:
    limit: 20
    policy: [{name: builtin:size, config: bytes 1000}, {name: gold}]
    shadow: {name: builtin:weights, config: "attribute tier\n* 2"}`
	const warning = "permitd: warning: line 5: jobs/*: " + notice
	for _, c := range []struct {
		flag    string
		notices int
	}{{"--dry-run", 1}, {"--lower", 1}, {"--lower", 0}} {
		r := permitd(t, file, "import", "-", c.flag, "--url", url)
		if r.code != 0 || strings.Count(r.stderr, notice) != c.notices || strings.Count(r.stderr, warning) != c.notices {
			t.Errorf("import %s: got %+v, want %d times %q", c.flag, r, c.notices, warning)
		}
	}
}

// The shadow doubles a weight that the last step triples, which its own answer does not show.
func TestATrialNamesTheStepsThatItDidNotAsk(t *testing.T) {
	t.Parallel()
	const file = `semaphores:
  uploads:
    limit: 100
    policy:
      - {name: builtin:size, config: bytes %d, timeout: 500ms}
      - {name: builtin:weights, config: "attribute tier\n* 3", timeout: 500ms}
    shadow: %s`
	url := serve(t, "--data", inMemory)
	logOfTrial := func(policy, config string) string {
		shadow := fmt.Sprintf("{name: %s, config: %q}", policy, config)
		expectRun(t, 0, "", fmt.Sprintf(file, 1000, shadow), "import", "-", "--url", url)
		return permitd(t, "", "policy", "log", policy, "--differences", "--url", url).stderr
	}

	expectContains(t, "the trial of the first step", logOfTrial("builtin:size", "bytes 500"),
		"the later steps (builtin:weights) were not asked", "`permitd policy eval --definitions FILE --semaphore uploads`")
	expectAbsent(t, "the trial of the last step", logOfTrial("builtin:weights", "attribute tier\n* 4"), "later steps")
	expectAbsent(t, "the trial of a further step", logOfTrial("builtin:shares", "attribute tier\n* 4"), "later steps")
	expectRun(t, 0, "the weight 120 is above the limit of 100", fmt.Sprintf(file, 500, "null"),
		"policy", "eval", "--definitions", "-", "--semaphore", "uploads", "--attr", "bytes=20000")
}

func TestAShadowOfARepeatedPolicySaysWithWhichStepItIsCompared(t *testing.T) {
	t.Parallel()
	url, run := serveList(t)
	const file = `semaphores:
  twice:
    limit: 20
    policy: [{name: builtin:size, config: rows 10}, {name: builtin:size, config: bytes 20}]`
	permitd(t, file, "import", "-", "--url", url).expectStderr(t, "the import", 0, "")

	run("policy shadow twice builtin:size --config 'bytes 30'").
		expectStderr(t, "the shadow", 0, "the shadow is compared with the first of them")
	run("policy bind twice builtin:size --config 'bytes 30'").
		expectStderr(t, "enforcing it", 64, "the list has builtin:size more than once")
}
