package tests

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
