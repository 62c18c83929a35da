package clitests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/lint"
)

// Each command succeeds with a warning. An underscore stands for a space within an argument.
func TestDoubtfulInputKeepsItsMeaningAndGetsAWarning(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 5 --share-by tenant --budget tokens=5M/1m --share-budget *:tokens=1M/1m")
	lease := strings.TrimSpace(mustRun(t, "acquire", "db=2", "--ttl", "1h", "--url", url))
	for _, c := range []struct{ command, wantWarning string }{
		{"create a 1 --ttl 1m --ttl 2m", "--ttl is given 2 times"},
		{"create b 1 --max-waiters 0", "--max-waiters 0 does not mean none"},
		{"create c 1 --share-by User", `share_by "User" is the name of an attribute`},
		{"create d --slots a_b", `"a b" is one slot`},
		{"edit d --slots 8", `"8" is one slot, not a count`},
		{"edit db --share-override acme_=1", `the spaces around "acme "`},
		{"edit db --share-override *=1", "* is the literal name of one tenant"},
		{"edit db --budget token=", `there is no budget "token" to remove`},
		{"edit db --share-budget *:token=", `there is no budget of the tenant * named "token" to remove`},
		{"create est --quota d=9/day,zone=EST", "the quota d: EST is UTC-05:00 all year"},
		{"create west --quota d=9/day,zone=Etc/GMT+2", "the quota d: Etc/GMT+2 is UTC-02:00, because"},
		{"create east --quota d=9/day,zone=Etc/GMT-14", "the quota d: Etc/GMT-14 is UTC+14:00, because"},
		{"create j 1 --share-by X-Tenant", `share_by "X-Tenant" is case-sensitive`},
		{"create k 1 --share-by apiKey", "share_by apiKey: the names of tenants appear"},
		{"template put x/[0-9]* 1", `the "[" in "x/[0-9]*" is matched literally`},
		{"template put x/ 1", "the template x/ matches only this name"},
		{
			"policy bind db builtin:size --config bytes_1_KB",
			`builtin:size, line 1 (bytes 1 KB): there is no budget "KB"`,
		},
		{"policy bind db builtin:size --config bytes_4_tokens --timeout 0", "--timeout 0 does not mean none"},
		{"acquire db --cost words=5000 --wait 30m", `cost "words" is ignored`},
		{"release " + lease + " --keep 5", "nothing was released"},
		{"ls d*", "the * in d* is not a wildcard"},
	} {
		args := strings.Fields(c.command)
		for i := range args {
			args[i] = strings.ReplaceAll(args[i], "_", " ")
		}
		r := permitd(t, "", append(args, "--url", url)...)
		r.expectStderr(t, c.command, 0, "permitd: warning: "+c.wantWarning)
	}
}

// Each of these quotas would be charged 1 for a request, however many tokens that costs.
func TestCommandsRefuseAQuotaThatWouldMissItsCost(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db --budget tokens=5/s", "template put t/* --budget tokens=5/s")
	for flags, want := range map[string]string{
		"--quota d=9/day,counts=tokns":  "tokens and tokns are two different costs",
		"--quota d=9/day,counts=Tokens": "Tokens and tokens are two different costs",
		"--quota d=9/day,counts=tokesn": "tokens and tokesn are two different costs",
		"--quota token=9/day":           "set counts of one of those budgets to its own name",
		"--quota cap=9M/day":            "the quota cap is charged 1 for each request, whatever it costs in tokens",
	} {
		for _, command := range []string{
			"create new --budget tokens=5/s", "template put new/* --budget tokens=5/s", "edit db", "template edit t/*",
		} {
			expectAt(t, url, command+" "+flags, cli.ExitUsage, want)
		}
	}
	expectAt(t, url, "create i --quota tokens=5M/day --quota monthly=99M/month", cli.ExitUsage, "monthly is charged 1")

	// The advice to count requests works also where no budget has that name.
	mustRunAll(t, url, "create calls --budget tokens=5M/h --quota daily=1/month,counts=requests",
		"consume calls --cost tokens=800")
	expectAt(t, url, "consume calls --cost tokens=800 --cost requests=2", cli.ExitUsage, "the request costs 2")
}

func TestAFileWithADoubtfulCountsLoadsWithAWarningAndCanBeEdited(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const file = `
semaphores:
  misspelt: {budgets: {tokens: {rate: 5/1s}, daily: {quota: 9, per: day, counts: tokns}}}
templates:
  missing/*: {budgets: {tokens: {rate: 5/1s}, daily: {quota: 9, per: day}}}`

	for _, flag := range []string{"--dry-run", "--dry-run=false"} {
		r := permitd(t, file, "import", "-", flag, "--url", url)
		r.expectStderr(t, flag, 0, "tokens and tokns are two different costs")
		r.expectStderr(t, flag, 0, "the quota daily is charged 1")
	}

	mustRunAll(t, url, "edit misspelt --budget tokens=6/s", "template edit missing/* --quota daily=10/day",
		"edit missing/1 --ttl 1m")
}

// The advice of acquire, sms=500, would pay only 1.
func TestConsumeAdvisesACostForAMisplacedAmount(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create sms --rate 100/h")
	for command, want := range map[string]string{
		"consume sms 500":              "sms --cost BUDGET=500",
		"consume sms 500 --rate 100/h": "sms --cost requests=500",
		"consume sms sms":              "sms is named twice, but pays once",
	} {
		if r := runLine(t, url, command); !strings.Contains(r.stderr, want) {
			t.Errorf("%s: got %+v, want the advice %q", command, r, want)
		}
	}
}

func TestUsualDefinitionsGetNoWarning(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	for i, flags := range []string{
		"--budget requests=5/s --quota daily=9/day",
		"--budget tokens=5/s --quota daily=9/day,counts=tokens",
		"--budget tokens=5/s --quota daily=9/day,counts=daily",
		"--budget tokens=5/s --quota requests=9/day",
		"--quota daily=9/day --quota monthly=99/month",
		"--budget rpm=5/1m --budget tpm=9/1m",
		"--budget gpt45=5/s --budget gpt54=5/s",
		"--budget tpm=5/1m,counts=tpm --budget itpm=9/1m",
		"--slots 0",
		"--slots 2,3",
		"1 --share-by tenantId",
		"1 --share-by authorization",
		"1 --share-by x-api-key",
	} {
		r := runLine(t, url, fmt.Sprintf("template put %c* %s", 'a'+i, flags))
		if r.code != 0 || r.stderr != "" {
			t.Errorf("%s: got %+v, want exit code 0 and no warning", flags, r)
		}
	}
}

func TestWarningsAboutATokenStayOutOfItsFile(t *testing.T) {
	t.Parallel()
	r := permitd(t, "", "token", "new", "ci", "--semaphores", "a, b")
	if !strings.HasPrefix(r.out, `# warning: --semaphores: the " " in " b"`) ||
		!strings.Contains(r.out, sha256Hex(strings.TrimSpace(r.stderr))) {
		t.Errorf("token new: got %+v, want the hash under a comment that warns of the space, "+
			"and only the token on stderr", r)
	}
	got := fmt.Sprint(lint.Tokens([]byte(r.out + "  priority_max:\n")))
	expectContains(t, "warnings", got, `line 5: the " " in " b"`, "line 6: priority_max is empty")
}

func TestAMistakeGetsAHint(t *testing.T) {
	t.Parallel()
	expectRun(t, cli.ExitUsage, "did you mean pause", "", "pasue", "db")
	expectRun(t, cli.ExitUsage, "did you mean status?", "", "upgrade", "staus")
	expectRun(t, cli.ExitData, "begins with * in quotes", "templates:\n  *: {limit: 1}", "import", "-")
}
