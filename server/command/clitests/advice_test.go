package clitests

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// adviceCase is a message that tells the user what to do. CONTRIBUTING.md has the rules for such messages, and
// advice_reader_test.go has the reader that follows them. A line is a permitd command, or an HTTP request.
type adviceCase struct {
	name string
	// serve starts the server and returns its URL. Default: a server in memory.
	serve func(*testing.T) string
	// setup has the lines that make the situation, and provoke is the line that prints the message.
	setup   []string
	provoke string
	// says is a part of the message.
	says string
	// bare lists the commands that the message names without arguments, such as "move". The test cannot follow them.
	bare string
	// byHand has the lines for advice in words. They run after the commands that the message has printed.
	byHand []string
	// follow takes the next step if the message only points to the manual or to another command.
	follow func(*testing.T)
	// solved is the line that succeeds once the problem is gone. Default: provoke.
	solved string
	// changes lists all that differs afterwards, by the keys of readState.
	changes string
}

const (
	createDB       = "create db 4"
	bindSize       = "policy bind db builtin:size --config 'bytes 10'"
	createTenants  = "create db 4 --share-by tenant --share-max 1 --rate 9/90d --share-budget *:calls=2/20d"
	putDeployments = "template put d/* 3 --rate 5/300d"
	putTrial       = "policy put trial " + guests + "c/starter.wasm"
	putNextTrial   = "policy put trial " + guests + "c/size.wasm"
	pinTrial       = "db trial --version $STARTER --config 'rows 1' --timeout 500ms"
	asAcme, asBeta = " --attr tenant=acme --wait 0", " --attr tenant=beta --wait 0"
)

var adviceCases = []adviceCase{
	{
		name:    "one rate for a list",
		setup:   []string{"create sms --rate '9/30d;1/300d'", "consume sms"},
		provoke: "edit sms --rate 20/30d",
		says:    "keeps its rate 1/7200h too",
		solved:  "consume sms",
		changes: "sms balance, sms budgets",
	},
	{
		name:    "deleting a policy that is a shadow",
		setup:   []string{createDB, bindSize, putTrial, "policy shadow db trial"},
		provoke: "policy rm trial --yes",
		changes: "db shadow",
	},
	{
		name: "deleting a policy that a template enforces",
		setup: []string{
			putTrial, "template put d/* 3 --policy trial", "policy shadow d/* builtin:size --config 'bytes 10'",
		},
		provoke: "policy rm trial --yes",
		says:    "to stop enforcing",
		changes: "template d/* policy",
	},
	{
		name:    "deleting a policy that is a step of a list",
		setup:   []string{createDB, bindSize, putTrial, "policy bind db trial --add"},
		provoke: "policy rm trial --yes",
		says:    "db trial --remove",
		changes: "db policy",
	},
	{
		name:    "an upload with a pinned step",
		setup:   []string{createDB, bindSize, putTrial, "policy bind " + pinTrial + " --add"},
		provoke: putNextTrial,
		solved:  "acquire db --attr rows=2",
		changes: "db policy",
	},
	{
		name:    "an upload with a pinned shadow",
		setup:   []string{createDB, bindSize, putTrial, "policy shadow " + pinTrial},
		provoke: putNextTrial,
		says:    "db (shadow)\n",
	},
	{
		name:    "an upload with a pinned policy",
		setup:   []string{createDB, putTrial, "policy bind " + pinTrial},
		provoke: putNextTrial,
		solved:  "acquire db --attr rows=2",
		changes: "db policy",
	},
	{
		name: "an upload with a pinned shadow and a pinned policy",
		setup: []string{
			createDB, putTrial, "policy bind " + pinTrial,
			"create api 4", "policy shadow api trial --version $STARTER --config 'rows 1'",
		},
		provoke: putNextTrial,
		says:    "api (shadow)",
		solved:  "acquire db --attr rows=2",
		changes: "db policy",
	},
	{
		name:    "activating a policy that is only a shadow",
		setup:   []string{createDB, bindSize, putTrial, "policy shadow db trial"},
		provoke: "policy put trial --version $STARTER",
		says:    "only a shadow",
	},
	{
		name:    "a guess at unbinding one step of a list",
		setup:   []string{createDB, bindSize, putTrial, "policy bind db trial --add"},
		provoke: "policy unbind db trial",
		says:    "permitd policy bind NAME POLICY --remove",
		byHand:  []string{"policy bind db trial --remove"},
		solved:  "policy bind db builtin:size --keep-settings", // It fails unless that step is still bound.
		changes: "db policy",
	},
	{
		name: "an edit that names a policy which the list lacks",
		setup: []string{
			createDB, bindSize, putTrial, "policy bind db builtin:weights --config 'attribute tier' --add",
		},
		provoke: "edit db --policy trial",
		changes: "db policy",
	},
	{
		name:    "a binding that has replaced another policy",
		setup:   []string{createDB, putTrial, "policy bind db trial"},
		provoke: `PATCH /v1/semaphores/db {"policy":{"name":"builtin:size","config":"bytes 10"}}`,
		says:    "to keep several policies",
		solved:  "policy bind db trial --keep-settings",
		changes: "db policy",
	},
	{
		name:    "slowing down a rate that callers name",
		setup:   []string{"consume db --rate 5/300d"},
		provoke: "edit db --rate 4/300d",
		says:    "to hand it back, run `permitd undeclare db`",
		byHand:  []string{"consume db --rate 5/300d,burst=6 --cost requests=0"},
		solved:  "acquire db --cost requests=4 --wait 0",
		changes: "db budgets",
	},
	{
		name:    "pausing a busy name of callers, with a lower limit and a rate",
		setup:   []string{"acquire db --limit 2 --ttl 1h"},
		provoke: `PATCH /v1/semaphores/db {"limit":1,"paused":true,"budgets":{"requests":{"rate":"1/300d"}}}`,
		says:    "`permitd resize db 2`, then `permitd edit db --rate=`, then `permitd resume db`, then",
		solved:  "acquire db --limit 2 --wait 0",
		changes: "db balance, db budgets, db limit, db paused",
	},
	{
		name:    "giving a limit to a busy rate of callers",
		setup:   []string{"acquire db --rate 5/300d --ttl 1h"},
		provoke: "resize db 1",
		says:    "`permitd resize db none`, then `permitd undeclare db`",
		bare:    "edit",
		solved:  "acquire db --rate 5/300d --wait 0",
		changes: "db limit",
	},
	{
		name:    "replacing a busy rate of callers by a limit",
		setup:   []string{"acquire db --rate 5/300d --ttl 1h"},
		provoke: `PATCH /v1/semaphores/db {"limit":1,"budgets":null}`,
		solved:  "acquire db --rate 5/300d --wait 0",
		changes: "db limit",
	},
	{
		name:    "giving a name of callers a setting that they cannot name",
		setup:   []string{"acquire db --limit 2 --ttl 1h"},
		provoke: `PATCH /v1/semaphores/db {"ttl":"1m"}`,
		says:    "first remove its other settings, and then use permitd undeclare",
		byHand:  []string{`PATCH /v1/semaphores/db {"ttl":null}`, "undeclare db"},
		solved:  "acquire db --limit 2 --wait 0",
		changes: "db ttl",
	},
	{
		name:    "a guessed route for a rate",
		setup:   []string{createDB, bindSize},
		provoke: "PUT /v1/semaphores/db/rate",
		solved:  "refill db requests",
		changes: "db balance, db budgets",
	},
	{
		name:    "a guessed field for a rate",
		setup:   []string{createDB, bindSize},
		provoke: `PATCH /v1/semaphores/db {"rate":"10/s"}`,
		solved:  "refill db requests",
		changes: "db balance, db budgets",
	},
	{
		name:    "a rate as the new limit",
		setup:   []string{"create db 4 --rate 5/300d"},
		provoke: "resize db 9/300d",
		solved:  "consume db",
		changes: "db budgets",
	},
	{
		name:    "a cost that a caller's rate does not count",
		provoke: "consume db --limit 3 --rate 9/300d --cost tokens=800",
		says:    "--budget tokens=9000/",
		changes: "template db",
	},
	{
		name:    "removing the limit of a semaphore without a budget",
		setup:   []string{createDB},
		provoke: "resize db none",
		says:    "needs a rate or another budget\n",
		byHand:  []string{"edit db --rate 1/300d"},
		changes: "db balance, db budgets",
	},
	{
		name:    "a slash in a name",
		setup:   []string{putDeployments},
		provoke: "POST /v1/semaphores/d/prod/acquire",
		says:    "path not found; a / within a name is written %2F",
		solved:  "POST /v1/semaphores/d%2Fprod/acquire",
	},
	{
		name:    "a time without its zone",
		setup:   []string{putTrial},
		provoke: `POST /v1/policies/trial/evaluate {"time":"2026-01-05 09:00"}`,
		says:    "2026-01-05T09:00:00Z",
		solved:  `POST /v1/policies/trial/evaluate {"time":"2026-01-05T09:00:00Z"}`,
	},
	{
		name:    "a tenant's spent budget",
		setup:   []string{createTenants, "consume db --cost calls=2" + asAcme, "consume db" + asBeta},
		provoke: "consume db" + asAcme,
		follow:  followWhy,
		changes: "db balance of acme",
	},
	{
		name:    "a tenant's budget that is too low, but not empty",
		setup:   []string{createTenants, "consume db" + asAcme},
		provoke: "consume db --cost calls=2" + asAcme,
		follow:  followWhy,
		changes: "db balance of acme",
	},
	{
		name: "a spent common allowance beside those of tenants",
		setup: []string{
			"create db --share-by tenant --budget calls=1/300d --share-budget *:calls=5/300d", "consume db" + asBeta,
		},
		provoke: "consume db" + asAcme,
		says:    "`permitd why db`",
		follow:  followWhy,
		changes: "db balance",
	},
	{
		name: "a spent allowance of the requests without a tenant",
		setup: []string{
			"create db --share-by tenant --budget calls=5/300d --share-budget *:calls=1/300d", "consume db",
		},
		provoke: "consume db --wait 0",
		says:    `name your tenant in the attribute "tenant"`,
		solved:  "consume db" + asAcme, // No command refills only that balance, so the caller names its tenant.
	},
	{
		name: "a spent rate of the requests without a tenant, beside a common one",
		setup: []string{
			"create db --share-by tenant --budget calls=5/300d --share-budget *:calls=1/1h", "consume db",
		},
		provoke: "consume db --wait 0",
		says:    `its budget "calls" for requests without a tenant; try again in about`,
		solved:  "consume db" + asAcme,
	},
	{
		name:    "a cost above one of a tenant's two budgets",
		setup:   []string{createTenants + " --share-budget *:tokens=9/20d"},
		provoke: "consume db --cost calls=3" + asAcme,
		says:    "/docs/tenants",
		byHand:  []string{"edit db --share-budget acme:calls=3/20d --share-budget acme:tokens=9/20d"},
		changes: "db share_budgets",
	},
	{
		name:    "a freeze of another server",
		serve:   serveWithStaging,
		setup:   []string{putDeployments, "pause d/* --all", putDeployments + " --url $STAGING"},
		provoke: "pause d/* --all --url $STAGING",
		solved:  "acquire d/shop --wait 0 --url $STAGING",
	},
	{
		name:  "why on another server",
		serve: serveWithStaging,
		setup: []string{
			"create db --rate 1/300d", "consume db",
			"create db --rate 1/300d --url $STAGING", "consume db --url $STAGING",
		},
		provoke: "why db --url $STAGING",
		solved:  "acquire db --wait 0 --url $STAGING",
	},
	{
		name:    "a warning of another server",
		serve:   serveWithStaging,
		setup:   []string{"create db 2 --rate 5/300d", "create db --rate 5/300d --url $STAGING"},
		provoke: "resize db 1 --url $STAGING",
		bare:    "edit",
		solved:  "acquire db=2 --url $STAGING",
	},
	{
		name:    "a server with another list of nodes",
		serve:   serveBesideAWrongList,
		setup:   []string{"create db 1"},
		provoke: "nodes --url $WRONG",
		says:    "correct this list of nodes, or see /docs/moving",
		solved:  "acquire db",
	},
	{
		name:    "a data directory in use",
		serve:   serveOnDisk,
		provoke: "serve --listen 127.0.0.1:0 --data $DATA",
		says:    "another directory has separate limits",
		solved:  "health",
	},
	{
		name:    "a freeze without any template",
		provoke: "pause d/* --all",
		says:    "replace the callers' --limit: see /docs/stepping-in#freezing-all-deployments",
		byHand:  []string{"template put d/* 1"},
		changes: "template d/*",
	},
	{
		name:    "a freeze of a part of a template",
		setup:   []string{putDeployments, "consume d/prod/shop", "policy bind d/* builtin:size --config 'bytes 10'"},
		provoke: "pause d/prod/* --all",
		says:    "/docs/stepping-in#freezing-a-part-of-a-template",
		follow:  copyTemplate,
		changes: "template d/prod/*",
	},
	{
		name:    "a semaphore that was meant as a template",
		provoke: "create d/* 2",
		bare:    "template put",
		byHand:  []string{"template put d/* 2"},
		solved:  "acquire d/shop=2",
		changes: "d/*, template d/*",
	},
	{
		name:    "a token that lacks a scope",
		serve:   serveWithTokens,
		setup:   []string{"create ci/build 1"},
		provoke: "get ci/build --token ci",
		says:    "ask an operator for a token that also has the scope read",
		solved:  "get ci/build --token ci-with-read",
	},
	{
		name:    "a paused semaphore with a disabled slot",
		setup:   []string{"create db --slots a,b --disabled-slots b", "pause db"},
		provoke: "acquire db --wait 0",
		follow:  followWhy,
		changes: "db paused",
	},
	{
		name:    "all slots disabled",
		setup:   []string{"create db --slots a,b --disabled-slots a,b"},
		provoke: "acquire db --wait 0",
		follow:  followWhy,
		changes: "db disabled_slots",
	},
	{
		name:    "a prefix that was meant as a filter",
		setup:   []string{"create ci/old 1"},
		provoke: "import $LIMITS --prefix ci/",
		says:    "--prefix is not a filter",
		byHand:  []string{"import $LIMITS"},
		solved:  "get ci/new",
		changes: "ci/new",
	},
	{
		name:    "a warning of emptied quotas",
		serve:   serveAfterALoss,
		setup:   []string{"refill other", "consume other"},
		provoke: "edit db --ttl 1m",
		says:    "not known to have spent",
		solved:  "consume db --wait 0",
		changes: "db balance",
	},
	{
		name:    "an old event of emptied quotas",
		serve:   serveAfterALoss,
		setup:   []string{"refill other", "consume other"},
		provoke: "events",
		says:    "keeps what the quotas are known to have spent",
		byHand:  []string{"refill db"},
		solved:  "consume db --wait 0",
		changes: "db balance",
	},
	{
		name: "an inactive version beside the shadow of another policy",
		setup: []string{
			createDB, putTrial, "policy bind " + pinTrial, "policy shadow db builtin:size --config 'bytes 10'",
		},
		provoke: putNextTrial + " --inactive",
		says:    "A new shadow replaces any that is running",
		changes: "db shadow",
	},
}

// This test is not parallel, because a pasted command finds its server through PERMITD_URL.
func TestAdviceSolvesTheProblemAndChangesNothingElse(t *testing.T) {
	testenv.Slow(t)
	t.Setenv("STARTER", sha256Hex(readFile(t, guests+"c/starter.wasm")))
	t.Setenv("LIMITS", testenv.TempFile(t, "semaphores: {ci/new: {limit: 1}}"))
	for _, c := range adviceCases {
		t.Run(c.name, func(t *testing.T) {
			if c.serve == nil {
				c.serve = serveInMemory
			}
			t.Setenv("PERMITD_URL", c.serve(t))
			mustEnter(t, c.setup...)
			message, _ := enter(t, c.provoke)
			t.Log("the message is:", message)
			before := readState(t)

			advised, bare := advisedLines(message)
			mustEnter(t, slices.Concat(advised, c.byHand)...)
			if c.follow != nil {
				c.follow(t)
			}

			expectEqual(t, "the commands without arguments", strings.Join(bare, ", "), c.bare)
			expectContains(t, "the message", message, c.says)
			expectEqual(t, "what has changed", changedKeys(before, readState(t)), c.changes)
			mustEnter(t, cmp.Or(c.solved, c.provoke))
		})
	}
}

// The reader pastes each command of a refusal, which must change nothing. An operator then learns more from permitd why.
// This test is not parallel, because a pasted command finds its server through PERMITD_URL.
func TestFollowingARefusalNeverGetsAroundTheLimit(t *testing.T) {
	testenv.Long(t)
	const waitOrAsk, askForFewer = "; wait longer, or see `permitd why db`", "; ask for fewer, or see `permitd get db`"
	for name, c := range map[string]struct{ setup, provoke, says, why string }{
		"a held lock": {
			"acquire db --limit 1 --ttl 1h", "acquire db --wait 0", waitOrAsk,
			"To stop that holder, run `permitd revoke db ",
		},
		"too few free permits": {
			createDB + "; acquire db=3 --ttl 1h --holder ann", "acquire db=2 --wait 0", waitOrAsk,
			"db (3 of 4) is held by ann",
		},
		"a freeze": {
			"template put d* 1; pause d* --all --reason incident", "acquire db --wait 0", "waiting does not help",
			`"incident". To resume db for all callers, even during a freeze, run ` + "`permitd resume db`",
		},
		"a tenant's spent quota": {
			"create db --share-by tenant --share-budget *:calls=1/300d; consume db" + asAcme, "consume db" + asAcme,
			"try again in about", "forget what was spent, run `permitd refill --share acme db calls`",
		},
		"a tenant at its cap": {
			createTenants + "; acquire db --ttl 1h" + asAcme, "acquire db" + asAcme, waitOrAsk,
			"acme is at its cap of 1. For the holders, run `permitd ps db`",
		},
		"min_hold": {
			"create db 1 --min-hold 1h; consume db", "acquire db --wait 0", waitOrAsk, "min_hold keeps each permit",
		},
		"a weight above a cap":       {createTenants, "acquire db=2" + asAcme, askForFewer, ""},
		"a weight above a template":  {"template put d* 1", "acquire db=2", askForFewer, ""},
		"a weight above the enabled": {"create db --slots a,b --disabled-slots b", "acquire db=2", askForFewer, ""},
		"another limit": {
			"acquire db --limit 1 --ttl 1h", "acquire db --limit 2", "all callers must name the same limit", "",
		},
		"a long TTL": {createDB, "acquire db --ttl 2h", "the ttl_max of db; ask for less", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv("PERMITD_URL", serveInMemory(t))
			mustEnter(t, strings.Split(c.setup, "; ")...)
			message, _ := enter(t, c.provoke)
			before := readState(t)

			advised, _ := advisedLines(message)
			mustEnter(t, advised...)

			expectContains(t, "the message", message, c.says)
			expectEqual(t, "what has changed", changedKeys(before, readState(t)), "")
			expectContains(t, "permitd why", mustRun(t, "why", "db"), c.why)
			if _, granted := enter(t, c.provoke); granted {
				t.Errorf("got a grant after following %q, want another refusal", message)
			}
		})
	}
}

func TestWhyOffersNoCommandThatWouldNotHelp(t *testing.T) {
	t.Parallel()
	url := serveInMemory(t)
	mustRunAll(t, url, "acquire frozen --limit 1 --ttl 1h", "pause frozen",
		"create api --share-by tenant --share-budget *:tokens=100/300d",
		"consume api --attr tenant=beta --cost tokens=95", "consume api --attr tenant=acme --cost tokens=40")
	runLine(t, url, "consume api --attr tenant=acme --cost tokens=80")
	mustRunAll(t, url, "create spent 1 --rate 1/300d", "acquire spent --ttl 1h")

	expectAbsent(t, "a holder during a pause", mustRun(t, "why", "frozen", "--url", url), "revoke", "break")
	expectAbsent(t, "a holder while a budget is spent", mustRun(t, "why", "spent", "--url", url), "revoke", "break")
	expectAbsent(t, "a tenant that was not refused", mustRun(t, "why", "api", "--url", url), "--share beta")
}

func TestAnUnknownNameLeadsToItsLikelySpellingFirst(t *testing.T) {
	t.Parallel()
	url := serveInMemory(t)
	mustRunAll(t, url, "create backup 1", "create gpu 4", "create job-17 1", "create db:5432 1", "template put d/* 1")
	mustRunAll(t, url, "create backup-gpu 1", "create s2 1") // These resemble a list and a number.
	for names, meant := range map[string]string{
		"backup;gpu": "backup gpu",
		"2 gpu":      "NAME=2",
		"gpu:2":      "gpu=2",
		"Backup":     "backup",
		"bakup":      "backup",
		"backup/":    "backup",
		"gpu D/Shop": "d/shop",
		"DB:5432":    "db:5432",
		"bd:5432":    "db:5432",
		"job:17":     "job-17",
		"user:12345": "",
		"gpu=1 2=1":  "",
		"job-18":     "",
		"exports":    "",
	} {
		want := "permitd: permitd ls lists the semaphores; a new name needs --limit, its number of permits\n"
		if strings.Contains(names, " ") { // --limit would apply to the other name too.
			want = "permitd: permitd ls lists the semaphores; " +
				"a new name needs to be declared, see /docs/semaphores#declaring-a-semaphore\n"
		}
		if meant != "" {
			want = "permitd: did you mean " + meant + "?\n" + want
		}

		r := runLine(t, url, "acquire "+names)

		_, rest, _ := strings.Cut(r.stderr, "there is no semaphore ")
		_, advice, _ := strings.Cut(rest, "\n")
		expectEqual(t, "the advice for "+names, advice, want)
	}
}

// The name keeps the pause of its deleted template for as long as it has a holder, so --limit cannot create it.
func TestARequestWithALimitIsNotAdvisedToNameALimit(t *testing.T) {
	t.Parallel()
	url := serveInMemory(t)
	mustRunAll(t, url, "template put d/* 1", "acquire d/shop --ttl 1h", "pause d/* --all", "template rm d/* --yes")

	r := runLine(t, url, "acquire d/shop --limit 2")

	expectEqual(t, "the error", r.stderr, "permitd: unknown_semaphore: the template of d/shop was deleted while it was "+
		"paused or disabled; try again when its holders have finished, or declare it and resume it\n")
	mustRunAll(t, url, "create d/shop 2", "resume d/shop", "acquire d/shop --limit 2 --wait 0")
}

func TestAnUnknownNameRevealsNoNameThatTheTokenMayNotRead(t *testing.T) {
	t.Setenv("PERMITD_URL", serveWithTokens(t))
	mustEnter(t, "create ci/build 1", "create ci-build 1")

	withoutRead, _ := enter(t, "acquire ci/Build --token ci")
	withRead, _ := enter(t, "acquire ci/biuld --token ci-with-read")

	expectContains(t, "without the scope read", withoutRead, "there is no semaphore ci/Build\npermitd: permitd ls")
	expectContains(t, "with the scope read", withRead, "did you mean ci/build?")
}

func TestTheReminderOfTheURLComesOnceAndOnlyForAnotherServer(t *testing.T) {
	url := serveInMemory(t)
	withPassword := strings.Replace(url, "://", "://ann:hunter2@", 1)
	mustRunAll(t, url, "template put d/* 1 --observe-only", "create d/a 1 --observe-only", "create d/b 1 --observe-only")
	for _, c := range []struct {
		name, variable, line string
		want                 int
	}{
		{"two warnings", url, "template edit d/* --observe-only=false --url " + withPassword, 1},
		{"a password in the variable", withPassword, "pause d/* --all --url " + url, 1},
		{"no advice", url, "get d/a --url " + withPassword, 0},
		{"no flag", url, "pause d/* --all", 0},
		{"the same server", url, "pause d/* --all --url " + url, 0},
		{"a script without the variable", "", "pause d/* --all --url " + url, 0},
	} {
		t.Setenv("PERMITD_URL", c.variable)

		r := permitd(t, "", strings.Fields(c.line)...)

		if got := strings.Count(r.stderr, urlReminder); r.code != 0 || got != c.want {
			t.Errorf("%s: got %+v, want exit code 0 and %d reminders", c.name, r, c.want)
		}
		expectAbsent(t, c.name, r.out+r.stderr, "hunter2")
	}
}

// copyTemplate follows "Freezing a part of a template": it imports the exported entry of d/* as d/prod/*.
func copyTemplate(t *testing.T) {
	var file struct{ Templates map[string]any }
	testenv.NoError(t, yaml.Unmarshal([]byte(mustRun(t, "export")), &file))
	file.Templates = map[string]any{"d/prod/*": file.Templates["d/*"]}
	text, err := yaml.Marshal(file)
	testenv.NoError(t, err)

	mustRun(t, "import", testenv.TempFile(t, string(text)))

	state := readState(t)
	expectEqual(t, "the copy", fmt.Sprint(state["template d/prod/*"]), fmt.Sprint(state["template d/*"]))
}

// followWhy pastes the commands that "permitd why db" prints.
func followWhy(t *testing.T) {
	advised, _ := advisedLines(mustRun(t, "why", "db"))
	mustEnter(t, advised...)
}

func serveInMemory(t *testing.T) string { return serve(t, "--data", inMemory) }

// serveWithStaging also starts a second server at $STAGING.
func serveWithStaging(t *testing.T) string {
	t.Setenv("STAGING", serveInMemory(t))
	return serveInMemory(t)
}

// serveOnDisk starts a server whose directory is $DATA.
func serveOnDisk(t *testing.T) string {
	dir := t.TempDir()
	t.Setenv("DATA", dir)
	return serve(t, "--data", dir)
}

// serveBesideAWrongList starts a server on one Redis node, and a second server at $WRONG that lists two more nodes.
func serveBesideAWrongList(t *testing.T) string {
	node := redistest.Start(t).Addr
	url := serve(t, "--redis", node)
	awaitExit(t, 0, "health", "--url", url)
	wrong := serve(t, "--redis", node, "--redis", testenv.Address(t), "--redis", testenv.Address(t))
	hasNoticed := func(r result) bool { return strings.Contains(r.out, "another cluster") }
	awaitResult(t, "the second server has read the node", hasNoticed, "nodes", "--url", wrong)
	t.Setenv("WRONG", wrong)
	return url
}

// serveWithTokens starts a server with an operator's token, which commands use by default, and two tokens for ci/*.
func serveWithTokens(t *testing.T) string {
	const entries = `
- {name: ops, sha256: %s, scopes: [lease, read, operate]}
- {name: ci, sha256: %s, scopes: [lease], semaphores: ['ci/*']}
- {name: ci2, sha256: %s, scopes: [lease, read], semaphores: ['ci/*']}`
	file := testenv.TempFile(t, fmt.Sprintf(entries, sha256Hex("ops"), sha256Hex("ci"), sha256Hex("ci-with-read")))
	t.Setenv("PERMITD_TOKEN", "ops")
	return serve(t, "--data", inMemory, "--tokens", file)
}

// serveAfterALoss starts a server on which a restore has emptied the quotas of the semaphores db and other.
func serveAfterALoss(t *testing.T) string {
	old := serveInMemory(t)
	mustRunAll(t, old, "create db --quota calls=5/month", "create other --quota calls=5/month")
	dir := filepath.Join(t.TempDir(), "data")
	expectRun(t, 0, "restored", mustRun(t, "backup", "-", "--url", old), "restore", "-", "--data", dir, "--wait", "0s")
	return serve(t, "--data", dir)
}

// The tenant acme gets a higher daily quota, but no monthly one and no zone. The manual's command has both.
func TestRaisingOneTenantsQuotaForgetsOnlyWhatTheEditRemoves(t *testing.T) {
	t.Parallel()
	url := serveInMemory(t)
	const zone = ",zone=Asia/Tokyo"
	mustRunAll(t, url,
		"create sms --share-by tenant --share-quota *:calls=100/day"+zone+" --share-budget *:long=2000/300d,counts=calls",
		"consume sms --cost calls=70"+asAcme, "consume sms --cost calls=70"+asBeta)

	partial := runLine(t, url, "edit sms --share-quota acme:calls=500/day,zone= --share-budget acme:long=")
	repeated := runLine(t, url, "edit sms --share-quota acme:calls=600/day")
	raised := runLine(t, url, "edit sms --share-quota beta:calls=500/day")

	for _, want := range []string{
		"the tenant acme of sms has used 70 of the budget long; that is forgotten, because its own budgets replace",
		"the quota calls of the tenant acme of sms resets in UTC", "give it the zone Asia/Tokyo",
	} {
		partial.expectStderr(t, "an edit that removes a budget and the zone", 0, want)
	}
	expectEqual(t, "the warnings of a later edit", repeated.stderr, "")
	expectEqual(t, "the warnings of an edit that only raises a quota", raised.stderr, "")
	expectContains(t, "the balances of beta", mustRun(t, "balances", "sms", "beta", "--url", url), "long=1930")
}
