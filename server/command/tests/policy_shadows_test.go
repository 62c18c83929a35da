package tests

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
)

func TestAnUnchangedPolicyPassesItsLogWhileAShadowIsBound(t *testing.T) {
	t.Parallel()
	const url, starter = "--url", guests + "c/starter.wasm"
	server := serve(t, "--data", inMemory)
	mustRun(t, "create", "db", "50", "--share-by", "user", "--share-max", "2", url, server)
	mustRun(t, "policy", "put", "p", starter, url, server)
	mustRun(t, "policy", "bind", "db", "p", "--timeout", "500ms", url, server)
	version := strings.Fields(mustRun(t, "policy", "put", "p", guests+"c/size.wasm", "--inactive", url, server))[1]
	mustRun(t, "policy", "shadow", "db", "p", "--version", version,
		"--config", "rows 1", "--timeout", "500ms", url, server)
	differences := func(want string) result {
		want = "the shadow of db differed on " + want + " requests since 20"
		wantText := func(r result) bool { return strings.Contains(r.stderr, want) }
		return awaitResult(t, want, wantText, "policy", "log", "p", "--differences", "--json", url, server)
	}
	differences("0 of 0")
	mustRun(t, "acquire", "db", "--attr", "rows=7", url, server)
	ofShadow := differences("1 of 1").out
	if !strings.Contains(ofShadow, "gives at most 2 permits") {
		t.Errorf("the cap would refuse the request: %s", ofShadow)
	}
	for module, log := range map[string]string{
		starter: mustRun(t, "policy", "log", "p", "--json", url, server), guests + "c/size.wasm": ofShadow,
	} {
		r := permitd(t, log, "policy", "test", module, "-")
		if r.code != 0 || !strings.Contains(r.out, "1 of 1 cases passed") {
			t.Errorf("policy test %s: got %+v, want exit code 0 and 1 of 1 cases passed", module, r)
		}
	}
	const observed = `{"request":{"limit":1,"observe_only":true},"answer":{"decision":"allow","weight":2}}`
	if r := permitd(t, observed, "policy", "test", starter, "-"); r.code != 0 {
		t.Errorf("a semaphore that only observes refuses no weight: %+v", r)
	}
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
