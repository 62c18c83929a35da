package clitests

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// Any caller chooses names and holders, and an operator's shell must never evaluate them.
// expectCompletion takes the wanted offers, and then the typed words. The final ":4" means no file names.
func TestCompletionOffersNothingThatAShellWouldEvaluate(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	for _, name := range []string{
		"a/b:c", "हिन्दी", "日本", "$(id)", "`id`", "a;id", "a|id", "a>b", "a(id)", "a b", "a'b", `a\b`, "a!!", "a{b,c}",
		"~root", "=id", "@args", "--yes",
	} {
		mustRun(t, "create", "--url", url, "--", name, "1")
	}
	mustRunAll(t, url, "template put t/* --slots blue,$(id)", "template put t/$(id)* 1")
	id, _, _ := strings.Cut(mustRun(t, "acquire", "a/b:c", "--holder", "my job $(id)", "--url", url), ".")

	expectCompletion(t, "a/b:c\nहिन्दी\n日本\n:4\n", "ps", "--url", url, "")
	expectCompletion(t, "t/*\n:4\n", "template", "get", "--url", url, "")
	expectCompletion(t, "blue\n:4\n", "edit", "--url", url, "t/1", "--disabled-slots", "")
	expectCompletion(t, id+"\tmy job id\n:4\n", "revoke", "--url", url, "a/b:c", "")
}

func TestTheHintForAnUnknownLeaseQuotesTheName(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRun(t, "create", "Bob's report", "1", "--url", url)

	expectRun(t, cli.ExitUsage, `permitd ps 'Bob'\''s report' lists`, "", "break", "Bob's report", "abc", "--url", url)
}
