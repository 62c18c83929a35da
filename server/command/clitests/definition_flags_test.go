package clitests

import (
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// These tests cover the flags and fields that define budgets, quotas, tenants, slots and templates.
// The exit codes are 64 (usage), 75 (no permit) and 79 (lease lost).

func TestQuotasAndTenantBudgetsNeedNoLimitAndSurviveAnExport(t *testing.T) {
	t.Parallel()
	const file = `semaphores:
  llm:
    share_by: tenant
    share_budgets:
      '*':
        daily:
          quota: 5000
          per: day
          zone: Asia/Tokyo
          counts: tokens
          debt_max: 9000
      ops: {}
`
	url := serve(t, "--data", inMemory)
	for _, file := range []string{file, strings.NewReplacer("5000", "5k", "9000", "9K").Replace(file)} {
		if err := validateWithSchema(t, compileImportSchema(t), file); err != nil {
			t.Error(err)
		}
		expectRun(t, 0, "", file, "import", "-", "--url", url)
	}
	expectEqual(t, "export", strings.TrimSpace(exportOf(t, url)), strings.TrimSpace(file))
}

// The steps run in order on one server, and each must print its text. LEASE and ID stand for the latest lease and its
// ID, and CONFIG for a file that configures builtin:hours.
func TestLimitsAndRevokingFromTheCommandLine(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	lease := ""
	config := testenv.TempFile(t, "open Mon-Sun 0:00-24:00\nutc +2")
	for _, step := range []struct {
		args     string
		code     int
		wantText string
	}{
		// A budget with tenants is spent, edited and refunded.
		{"create llm", 64, "LIMIT is missing"},
		{"create llm 5 --budget tokens=many", 64, "the rate must be"},
		{"create llm 5 --budget tokens=1/1m,burst=0", 64, "burst must be"},
		{
			"create llm 5 --budget tokens=1/24h,burst=100 --share-by tenant --share-max 1 --share-override acme=2",
			0, "llm\t5\t",
		},
		{"acquire llm --cost tokens=1,000", 64, "write BUDGET=AMOUNT"},
		{"acquire llm --cost tokens=1 --cost tokens=2", 64, "tokens is given twice"},
		{"acquire llm --cost tokens=101", 64, "cost_exceeds_burst"},
		{"acquire llm --cost tokens=60 --attr tenant=acme", 0, "."},
		{"acquire llm --cost tokens=60 --wait 0", 75, `llm has too little left in its budget "tokens"`},
		{"ps llm", 0, "\tacme\ttokens=60\n"},
		{"get llm", 0, "balance      tokens=40\nshare        acme: 1 of 2 in use, 0 waiting\n"},
		{"edit llm", 64, "nothing to change"},
		{"edit llm +1 --backoff-max 1h --share-override acme=", 0, "llm\t6\t"},
		{"get llm", 0, "share_max    1\nbudget       tokens=1/24h,burst=100\nburst        tokens=100\nbackoff_max  1h\n"},
		{"create lock 1 --backoff-max 0", 0, "lock\t1\t"},
		{"get lock", 0, "backoff_max  0s\n"},
		{"release LEASE --used tokens=10 --backoff 1h", 0, ""},
		{"get llm", 0, "balance      tokens=90\n"},
		{"ls llm", 0, "\tbackoff for "},

		// A rate with a quota is spent and refilled.
		{"create api --quota daily=5", 64, "write NAME=N/hour"},
		{"create api --quota 1000/month", 64, `put a name and an equals sign before "1000/month"`},
		{"create api --rate 1000/month", 64, "for a calendar month, use a quota"},
		{"create api --quota daily=5/day,burst=1", 64, "after a comma are zone="},
		{"create api --quota a=5/day --budget a=1/s", 64, "each name once"},
		{"create api --share-budget a=1/s", 64, "write TENANT:NAME=VALUE"},
		{
			"create api --budget t=0.5/12h,burst=2k,debt_max=1M --quota m=1G/month,zone=Asia/Tokyo,counts=t " +
				"--share-by user --share-budget *:t=9k/1m",
			0, "api\t1000000\t",
		},
		{
			"get api", 0,
			"quota        m=1000000000/month,zone=Asia/Tokyo,counts=t\n" +
				"budget       t=1/24h,burst=2000,debt_max=1000000\n" +
				"burst        t=2000\nshare_budget *:t=9000/1m\n",
		},
		{"consume api --cost t=1500 --json", 0, "999998500"},
		{"consume api --cost t=1500", 75, `api has too little left in its budget "t"`},
		{"consume api --cost ts=1500", 64, `names "ts", which no budget counts; did you mean t?`},
		{"consume api --cost u=1500", 0, `warning: cost "u" is ignored: the budgets of api count t`},
		{"ls api", 0, "\tthrottled by t\t"},
		{"refill api --share=", 64, "is empty"},
		{"refill api --share btea", 0, `warning: the tenant "btea" has spent nothing`},
		{"refill api x", 64, "api has no budget x"},
		{"refill api t", 0, "\tok\tm=1000000000/month,t=1/24h\tm=999998499,t=2000\n"},
		{"consume api --cost t=1500", 0, ""},

		// Slots are disabled and named, and their lease is revoked.
		{"create gpu 2 --disabled-slots 0", 0, "\t1 disabled\n"},
		{"get gpu", 0, "disabled     0\n"},
		{"edit gpu --slots a,b,c --disabled-slots=", 0, "gpu\t3\t0\t3\t"},
		{"acquire gpu=2 --ttl 1h", 0, "."},
		{"ps gpu", 0, "\t2\ta,b\t"},
		{"revoke gpu ID", 64, "--yes"},
		{"revoke gpu ID --yes --reason repair", 0, ""},
		{"ps gpu", 0, " (revoked)\n"},
		{"renew LEASE", 79, "lease_revoked: the lease was revoked (repair)"},
		{"release LEASE", 0, ""},

		// Names follow a template until they are declared.
		{"template put deploy/* 1 --hold-max 30m", 0, "hold_max     30m\n"},
		{"acquire deploy/shop --limit 9", 0, "."},
		{"get deploy/shop", 0, "template     deploy/*\n"},
		{"template edit deploy/* 2", 0, "hold_max     30m\n"},
		{"ls deploy/", 0, "deploy/shop\t2\t1\t"},
		{"template ls", 0, "deploy/*\t2\t\n"},
		{"events", 0, "\ttemplate_put\tdeploy/*\t\tlimit 1 → 2\n"},
		{"pause deploy/new", 0, "\tpaused\n"},
		{"pause deploy/shop", 0, "\tpaused\n"},
		{"resume deploy/shop", 0, "\tok\n"},
		{
			"policy bind deploy/* builtin:hours --config-file CONFIG", 0,
			"warning: builtin:hours, line 2 (utc +2): that is 2 minutes",
		},
		{"get deploy/shop", 0, "builtin:hours"},
		{"policy shadow deploy/new builtin:hours --config-file CONFIG", 0, "warning: the shadow is ignored"},
		{"resize deploy/shop 3", 0, "warning: once declared, deploy/shop no longer follows the template deploy/*"},
		{"create deploy/own 3", 0, "warning: once declared, deploy/own no longer follows the template deploy/*"},
		{"pause deploy/*", 0, "paused"},
		{"template ls", 0, "deploy/*\t2\t\tpaused\n"},
		{"resume deploy/", 0, "warning: deploy/ is one name"},
		{"template put deploy/* 1", 0, "stays paused"},
		{"create jobs/* 1", 0, "warning: jobs/* is the literal name of one semaphore; to define all"},
		{"create zero 0 --budget t=1/s", 0, "warning: LIMIT 0 is treated as omitted"},
		{"template delete deploy/* --yes", 0, ""},
		{"template get deploy/*", 64, "unknown_template"},
	} {
		id, _, _ := strings.Cut(lease, ".")
		args := strings.Fields(strings.NewReplacer("LEASE", lease, "ID", id, "CONFIG", config).Replace(step.args))
		r := permitd(t, "", append(args, "--url", url)...)
		r.expectOutput(t, step.args, step.code, step.wantText)
		if args[0] == "acquire" && r.code == 0 {
			lease = strings.TrimSpace(r.out)
		}
	}
}

// --slots replaces the whole list, so the refusal suggests the list that was probably meant.
func TestAnEditRefusesSlotsThatAreWrittenAsChanges(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create pool --slots a,b,c", "template put pools/* --slots a,b", "create phones --slots a",
		"create signed --slots a,-b", "create mixed --slots a", "create numbered 1")
	for line, want := range map[string]string{
		"edit pool --slots +f":             "--slots a,b,c,f\n",
		"edit pool --slots -b,+f,+a":       "--slots a,c,f\n",
		"edit pools/* --slots +f":          "--slots a,b,f\n",
		"edit pools/eu --slots +f":         "--slots a,b,f\n",
		"template edit pools/* --slots -a": "--slots b\n",
	} {
		runLine(t, url, line).expectStderr(t, line, cli.ExitUsage, want)
	}

	// In these cases, the sign is taken as a part of the slot's name.
	mustRunAll(t, url, "edit phones --slots +15550100,+15550101", "edit signed --slots +f", "edit mixed --slots a,+f",
		"edit numbered --slots +f")
}
