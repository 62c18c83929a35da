package clitests

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// The operator must be told when permitd no longer knows what was spent: after a restore, which empties the quotas, and
// after a change that drops a budget.
// expectRun takes the wanted exit code, a text that must be printed, the standard input, and the arguments.

func TestQuotasThatARestoreEmptiesAreShownUntilTheyAreRefilled(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	before := serve(t, "--data", inMemory)
	dir := filepath.Join(t.TempDir(), "data")
	mustRunAll(t, before, "create api --quota monthly=1000/month,counts=monthly --quota second=10/month,counts=second", "create plain 1",
		"create rated --rate 10/h",
		"create tenants --share-by tenant --share-quota *:calls=5/month",
		"template put key/* --quota calls=7/month", "template put job/* 1")
	backup := mustRun(t, "backup", "-", "--url", before)
	expectRun(t, 0, "permitd refill --all", backup, "restore", "-", "--data", dir, "--wait", "0s")
	url := serve(t, "--data", dir)
	wantEmptied := func(want string) {
		t.Helper()
		var names []string
		for line := range strings.Lines(mustRun(t, "ls", "--url", url) + mustRun(t, "template", "ls", "--url", url)) {
			if strings.Contains(line, "quota emptied") {
				names = append(names, strings.Fields(line)[0])
			}
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("emptied: %q, want %q", got, want)
		}
	}

	// Lists, metrics, events and warnings show what was emptied. Rates and plain limits are not affected.
	wantEmptied("api tenants key/*")
	for _, metric := range []string{
		`permitd_semaphore_emptied{semaphore="api"} 1`, `permitd_template_emptied{semaphore="key/*"} 1`,
	} {
		(&redisCluster{url: url}).awaitMetric(t, metric)
	}
	expectRun(t, 0, "budgets_emptied", "", "events", "--url", url)
	expectRun(t, 0, "To refill what the loss of data has emptied", "", "why", "api", "--url", url)
	expectRun(t, 0, "permitd refill api fills it", "", "get", "api", "--url", url)
	expectContains(t, "get on a terminal", onTerminal(t, "get", "tenants", "--url", url),
		"also those of tenants, run `permitd refill tenants`")
	expectRun(t, 0,
		"warning: a loss of data has emptied the quotas of later until their next window; "+
			"to get back what they are not known to have spent, run `permitd refill later`",
		"", "create", "later", "--quota", "calls=1/month", "--url", url)
	expectRun(t, 0, "to have spent, run `permitd template refill 'key/*'`", "",
		"template", "edit", "key/*", "--ttl", "1m", "--url", url)

	// A semaphore counts as emptied until all its quotas are refilled, for all tenants.
	mustRunAll(t, url, "refill api monthly", "refill tenants --share acme")
	wantEmptied("api later tenants key/*")
	mustRunAll(t, url, "refill api second", "consume api --cost second=10") // A spent quota is not an emptied one.
	wantEmptied("later tenants key/*")

	// refill --all takes neither a name nor a tenant, and fills the rest.
	for _, args := range []string{"refill", "refill --all api", "refill --all --share acme"} {
		expectRun(t, cli.ExitUsage, "", "", append(strings.Fields(args), "--url", url)...)
	}
	const all = "refilled the template key/*\nrefilled api\nrefilled later\nrefilled rated\nrefilled tenants\n"
	expectEqual(t, "refill --all", mustRun(t, "refill", "--all", "--url", url), all)
	wantEmptied("")
	mustRunAll(t, url, "consume key/new --cost calls=7", "consume tenants --attr tenant=beta --cost calls=5",
		"consume rated --cost requests=10")
	expectRun(t, 0, `"key/*"`, "", "refill", "--all", "--json", "--url", url)
}

// serveRestored runs commands on a server, and returns the URL of another server that has restored its backup.
func serveRestored(t *testing.T, commands ...string) string {
	t.Helper()
	before, dir := serve(t, "--data", inMemory), filepath.Join(t.TempDir(), "data")
	mustRunAll(t, before, commands...)
	expectRun(t, 0, "", mustRun(t, "backup", "-", "--url", before), "restore", "-", "--data", dir, "--wait", "0s")
	return serve(t, "--data", dir)
}

func TestAfterARestoreRefillAllLetsNewNamesStartFull(t *testing.T) {
	t.Parallel()
	url := serveRestored(t)
	expectAt(t, url, "consume login/early --rate 3/day", 75, "too little left")

	r := runLine(t, url, "refill --all")

	expectEqual(t, "the warnings", r.stderr, "")
	mustRunAll(t, url, "consume login/early --rate 3/day --cost requests=3",
		"consume login/late --rate 3/day --cost requests=3")
	expectRun(t, 0, "all of new names", "", "events", "--url", url)
}

func TestAfterARestoreARefillKeepsAndPrintsWhatQuotasHadSpent(t *testing.T) {
	t.Parallel()
	url := serveRestored(t, "create api --share-by tenant --quota calls=1000/month --share-quota *:calls=500/month",
		"consume api --attr tenant=acme --cost calls=400", "consume api --attr tenant=beta --cost calls=200",
		"template put key/* --quota calls=7/month", "consume key/a --cost calls=2", "consume key/b --cost calls=3")

	all := runLine(t, url, "refill --all")

	expectContains(t, "refill --all", all.stderr, "that api had spent calls=600", "the tenants of api had spent calls=600",
		"key/* had spent calls=5")
	expectAt(t, url, "refill api --share beta", 0, "the tenants of api had spent calls=200")
	expectAt(t, url, "template refill key/*", 0, "key/* had spent calls=5")
	expectAt(t, url, "consume api --attr tenant=acme --cost calls=101", 75, "too little left")
	expectAt(t, url, "consume api --attr tenant=new --cost calls=401", 75, "too little left")
	mustRunAll(t, url, "consume api --attr tenant=new --cost calls=400", "consume key/a --cost calls=5")
}

func TestAChangeThatForgetsWhatWasSpentWarns(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const renamed = "semaphores: {renamed: {budgets: {requests: {quota: 10, per: month}}}}"
	mustRunAll(t, url, "create renamed --quota calls=10/month", "create deleted --rate 10/24h",
		"create unused --rate 10/24h", "create kind --rate 10/24h",
		"create tenants --share-by tenant --share-quota *:calls=5/month", "template put key/* --quota calls=7/month",
		"create key/own --quota calls=9/month", "consume renamed --cost calls=3", "consume deleted", "consume key/own",
		"consume key/a1")
	for _, c := range []struct{ command, wantWarning string }{
		{"import - --dry-run", "renamed may have used some of the quota calls"},
		{"import -", "renamed has used 3 of the quota calls; that is forgotten"},
		{"delete deleted --yes", "deleted has used 1 of the budget requests"},
		{"delete unused --yes", ""},
		{"delete key/own --yes", ""}, // the template has a quota of that name
		{"edit kind --quota requests=1000/month", "the budget requests of kind changes between a rate and a quota"},
		{"edit tenants --share-quota acme:calls=6/month", ""},
		{"edit tenants --share-quota gamma:other=6/month", ""},
		{
			"edit tenants --share-quota beta:other=6/month --share-quota beta:calls=",
			"a tenant of tenants may have used some of the quota calls",
		},
		{"edit tenants --share-by team", "because share_by changes"},
		{"template put key/a* 1", "key/a* may have used some of the quota calls"},
		{"template put key/b* --quota calls=1/month", ""},
		{"template rm key/b* --yes", ""},
		{"template rm key/* --yes", "key/* may have used some of the quota calls"},
	} {
		r := permitd(t, renamed, append(strings.Fields(c.command), "--url", url)...)
		r.expectStderr(t, c.command, 0, c.wantWarning)
		if c.wantWarning == "" {
			expectAbsent(t, c.command, r.stderr, "forgotten")
		}
	}
}

func TestANewTemplateWarnsOfForgottenSpendingOnlyIfItTakesAUsedName(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const file = `
semaphores: {api/pro/own: {limit: 1}}
templates:
  api/*: {share_by: tenant, share_budgets: {"*": {calls: {quota: 5, per: month}}}}
  api/pro/*: {budgets: {tokens: {quota: 50, per: month}}}`

	first := permitd(t, file, "import", "-", "--url", url)
	mustRun(t, "consume", "api/used/1", "--attr", "tenant=acme", "--url", url)
	unused := permitd(t, "", "template", "put", "api/unused/*", "1", "--url", url)
	used := permitd(t, "", "template", "put", "api/used/*", "1", "--url", url)

	expectAbsent(t, "the first import", first.stderr, "forgotten")
	expectAbsent(t, "a template for unused names", unused.stderr, "forgotten")
	used.expectStderr(t, "a template for a used name", 0, "may have used some of the quota calls")
}

func TestADryRunWarnsOfWhatNamesForgetWhenTheyLeaveTheirTemplate(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "template put key/* --quota calls=7/month", "consume key/spent")
	for file, wantWarnings := range map[string]int{
		"semaphores: {key/spent: {limit: 1}}":                                 1,
		"templates: {key/s*: {limit: 1}}":                                     1,
		"semaphores: {key/spent: {budgets: {calls: {quota: 9, per: month}}}}": 0,
		"templates: {other/*: {limit: 1}}":                                    0,
	} {
		r := permitd(t, file, "import", "-", "--dry-run", "--url", url)
		if r.code != 0 || strings.Count(r.stderr, "quota calls; that is forgotten") != wantWarnings {
			t.Errorf("%s: got %+v, want exit code 0 and %d warnings that the quota calls is forgotten",
				file, r, wantWarnings)
		}
	}
}

func TestRestoreRefusesInputThatIsNoWholeBackup(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	backup := mustRun(t, "backup", "-", "--url", serve(t, "--data", inMemory))
	dir := t.TempDir()
	for _, in := range []string{"", "semaphores: {}", backup[:len(backup)-5]} {
		expectRun(t, cli.ExitConfiguration, "standard input", in, "restore", "-", "--data", dir)
	}
	if files, _ := filepath.Glob(filepath.Join(dir, "*")); len(files) > 0 {
		t.Errorf("got the files %q, want an empty directory", files)
	}
}
