package clitests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// A semaphore with --observe-only is on trial: it grants requests over its limits, and counts them. These tests cover
// trials, and the warnings of other changes that lift a limit.
// The shell s runs command lines against its own server. Each text after a command must be printed, but one that begins
// with "!" must not. expectExit first takes the exit code and the standard input.

// Of four requests, the third exceeds the limit of 1 and the rate of 2, and the fourth only the limit.
func TestALimitIsTriedAndThenEnforced(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create api 1 --rate 2/day --share-by tenant --observe-only", "observing")
	s.expectOutput("consume api --json", "!over_limit")
	s.expectOutput("acquire api --ttl 1h --json", "!over_limit")
	s.expectOutput("acquire api --ttl 1h --attr tenant=acme --json", `"over_limit": true`)
	s.expectOutput("consume api --cost requests=0 --attr tenant=acme --json", `"over_limit": true`)
	s.expectOutput("ls", "observing", "!above its limit")
	s.expectOutput("get api", "observing    yes", "2 of 4 requests")
	s.expectOutput("why api", "api only observes", "2 of 4 requests", "the tenant acme (2)")
	s.expectOutput("ps api --json", `"over_limit": true`)
	metrics := s.metrics()
	for _, line := range []string{
		`permitd_over_limit_total{cause="budget",semaphore="api"} 1`,
		`permitd_over_limit_total{cause="permits",semaphore="api"} 1`,
		`permitd_over_limit_total{cause="share",semaphore="api"} 0`, `permitd_semaphore_observing{semaphore="api"} 1`,
		`permitd_semaphore_over_committed{semaphore="api"} 0`, // or an alert would fire
	} {
		if !strings.Contains(metrics, line+"\n") {
			t.Errorf("the metrics lack %s", line)
		}
	}
	s.expectExit(cli.ExitUsage, "", "edit api --min-hold 1s", "cannot be combined with min_hold")
	s.expectExit(cli.ExitUsage, "", "edit api --observe-only false", "write --observe-only=false")
	s.expectOutput("edit api --observe-only=false", "above its limit", "!observing", "!warning")
	s.expectExit(cli.ExitNoPermit, "", "consume api")
}

func TestATrialTellsATenantsOwnBudgetFromTheCommonOne(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create api --rate 2/day --share-by tenant --share-budget *:requests=1/day --observe-only")
	for _, tenant := range []string{"acme", "acme", "acme", "beta", "gamma"} {
		s.expectOutput("consume api --attr tenant=" + tenant)
	}
	s.expectOutput("why api", "1 for a budget of the semaphore and 2 for a tenant's own budget")
	line := `permitd_over_limit_total{cause="share_budget",semaphore="api"} 2`
	if !strings.Contains(s.metrics(), line+"\n") {
		t.Errorf("the metrics lack %s", line)
	}
}

func TestReplacingADefinitionSaysThatItEndsObservingOrEnforcing(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create api 1 --observe-only")
	s.expectOutput("template put sms/* 1 --observe-only", "observing    yes", "0 of 0 requests")
	s.expectOutput("template ls", "observing")
	s.expectExit(0, mustRun(t, "export", "--url", s.url), "import - --dry-run", "nothing would change", "!warning")
	const file = "semaphores: {api: {limit: 1}}\ntemplates: {sms/*: {limit: 1}}"
	s.expectExit(0, file, "import - --dry-run", "would change api: observe_only true → none",
		"api only observed, and is enforced", "sms/* only observed, and is enforced")
	s.expectExit(0, file, "import -", "line 1: api: api only observed",
		"line 2: sms/*: sms/* only observed", "!warning: api only")
	s.expectOutput("ls", "!observing")
	const trial = "semaphores: {api: {limit: 1, observe_only: true}, new: {limit: 1, observe_only: true}}\n" +
		"templates: {sms/*: {limit: 1, observe_only: true}}"
	for _, command := range []string{"import - --dry-run", "import -"} {
		s.expectExit(0, trial, command, "api was enforced, and only observes",
			"sms/* was enforced, and only observes", "!new was enforced")
	}
	s.expectOutput("template put sms/* 1", "sms/* only observed, and is enforced")
}

func TestEveryWayIntoATrialNamesWhatIsNoLongerEnforced(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create partner 2 --quota daily=9/day --share-by tenant --share-max 1")
	s.expectOutput("edit partner --rate 3/1m --observe-only",
		"no longer enforced: the limit of 2, the quota daily of 9, the cap of each tenant\n")
	s.expectOutput("edit partner --rate 4/1m", "!warning")
	s.expectOutput("create fresh 1 --observe-only", "!warning")

	// A name leaves an enforced template, or falls back to one that only observes.
	s.expectOutput("template put api/* --rate 5/1m")
	s.expectOutput("create api/one 1 --observe-only", "api/one was enforced",
		"no longer enforced: the budget requests of 5/1m\n")
	s.expectOutput("template put api/eu/* 1 --observe-only",
		"no longer enforced: the budget requests of 5/1m\n", "any limit that callers pass") // api/* sets no limit.
	s.expectOutput("template put api/us/* 3")
	s.expectOutput("template put api/us/west/* 1 --observe-only", "no longer enforced: the limit of 3\n", "!callers")
	s.expectOutput("create api/two 4")
	s.expectOutput("create api/three 5")
	s.expectOutput("template edit api/* --observe-only", "no longer enforced: the budget requests of 5/1m\n")
	s.expectOutput("template rm api/us/* --yes", "no longer enforced: the limit of 3\n")
	s.expectOutput("delete api/two --yes", "no longer enforced: the limit of 4\n")
	s.expectExit(0, "templates: {api/*: {limit: 1, observe_only: true}}", "import - --lower --prune --prefix api/",
		"no longer enforced: the limit of 5\n")

	// A new template covers a name whose limit came from its callers.
	s.expectOutput("acquire job/a --limit 1 --ttl 1h")
	s.expectOutput("create job/declared 1")
	const (
		file   = "templates: {job/*: {limit: 9, observe_only: true}}"
		lifted = "no longer enforced: any limit that callers pass for its names, as with --limit, " +
			"the limit of 1 on job/a\n"
	)
	s.expectExit(0, file, "import - --dry-run", lifted)
	s.expectExit(0, file, "import -", lifted, "!warning: the new template") // The server's warning is not repeated.
	s.expectExit(0, file, "import -", "!warning")
	s.expectOutput("template rm job/* --yes", "!warning")
	s.expectExit(cli.ExitNoPermit, "", "acquire job/a --limit 1 --wait 0")
	s.expectOutput("template put job/* 9 --observe-only", lifted)
}

func TestAChangeOfABusyNameDoesNotBringItsDeletedTrialBack(t *testing.T) {
	s := newShell(t)
	s.expectOutput("template put job/* 5 --rate 1/day --observe-only")
	for _, name := range []string{"job/a", "job/b", "job/c", "job/d"} {
		s.expectOutput("acquire --ttl 1h " + name)
	}
	s.expectOutput("template rm job/* --yes")

	s.expectOutput("resize job/a 2", "!observing", "!1/24h")
	s.expectOutput("acquire job/a --ttl 1h --wait 0")
	s.expectExit(cli.ExitNoPermit, "", "acquire job/a --wait 0")

	s.expectOutput("resize job/b +1", "job/b\t6\t", "!observing")
	s.expectOutput("edit job/c --observe-only=false", "job/c\t5\t", "1/24h", "!observing")

	s.expectExit(cli.ExitUsage, "", "edit job/d --description nightly", "limit")
	s.expectExit(cli.ExitNoPermit, "", "acquire job/d --limit 1 --wait 0")
}

func TestDeletingANameOfATemplateWarnsExactlyIfItsQuotaIsRefilled(t *testing.T) {
	s := newShell(t)
	s.expectOutput("template put sms/* 1 --quota requests=1/month")
	s.expectOutput("delete sms/unused --yes", "!warning")
	for _, test := range []struct {
		name, flags        string
		declared, refilled bool
	}{
		{name: "sms/a", refilled: true},
		{name: "sms/b", declared: true},
		{name: "sms/c", flags: " --break", declared: true, refilled: true},
	} {
		s.expectOutput("consume " + test.name)
		if test.declared {
			s.expectOutput("resize " + test.name + " 2")
		}
		warning, code := "!warning", cli.ExitNoPermit
		if test.refilled {
			warning, code = "has used 1 of the quota requests; that is forgotten, because "+test.name+" is deleted", 0
		}
		s.expectOutput("delete --yes "+test.name+test.flags, warning)
		s.expectExit(code, "", "consume --wait 0 "+test.name)
	}
}

func TestANameStartsFromItsTemplateWhetherOrNotItWasUsed(t *testing.T) {
	for state, used := range map[string]bool{"unused": false, "used": true} {
		t.Run(state, func(t *testing.T) {
			s := newShell(t)
			s.expectOutput("template put deploy/* 1 --hold-max 1h")
			mustRun(t, "policy", "bind", "deploy/*", "builtin:size", "--config", "bytes 10",
				"--timeout", "500ms", "--url", s.url)
			for _, name := range []string{"a", "b", "c", "d"} {
				if used {
					s.expectOutput("consume --attr bytes=1 deploy/" + name)
				}
				s.expectOutput("get deploy/"+name, "builtin:size", "deploy/*")
				s.expectOutput("ps deploy/" + name)
				s.expectOutput("line deploy/" + name)
			}
			s.expectOutput("resize deploy/a +1", "no longer follows the template")
			s.expectOutput("get deploy/a", "limit        2", "builtin:size", "hold_max     1h")
			s.expectOutput("create deploy/b 2 --hold-max 2h",
				"deploy/b drops these settings of its template: policy.config", "policy.name builtin:size", "!hold_max")
			s.expectExit(0, "semaphores: {deploy/c: {limit: 1}}", "import - --dry-run",
				"deploy/c drops these settings of its template: hold_max 1h")
			s.expectOutput("delete deploy/d --yes")
			s.expectExit(cli.ExitUsage, "", "resize deploy/x* 2", "there is no template deploy/x*")
		})
	}
}

func TestSlotsAreDisabledAndEnabledOneByOne(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create gpu 4")
	s.expectOutput("acquire gpu=3 --ttl 1h")
	s.expectOutput("edit gpu --disabled-slots 2", "1 disabled but still held", "!warning")
	s.expectOutput("edit gpu --disabled-slots +3,+3", "1 disabled, 1 disabled but still held", "!warning")
	s.expectOutput("get gpu", "disabled     2,3\n", "still_held   the disabled slot 2\n", "!slot 3")
	s.expectOutput("why gpu", "2 slots are disabled")
	s.expectOutput("edit gpu --disabled-slots -2", "!still held", "!warning")
	s.expectOutput("edit gpu --disabled-slots 1", "the slot 3 is enabled again")
	s.expectExit(cli.ExitUsage, "", "edit gpu --disabled-slots +2,3", `"3" has no sign`)
	s.expectExit(cli.ExitUsage, "", "edit gpu --disabled-slots -9", `there is no slot "9"`)
	s.expectOutput("get gpu", "disabled     1\n")

	s.expectOutput("template put lab/* --slots a,-a,b --disabled-slots a")
	s.expectOutput("template edit lab/* --disabled-slots +b", "disabled     a,b\n")
	s.expectOutput("template edit lab/* --disabled-slots -a", "disabled     -a\n", "the slot b is enabled again")
}

func TestEnforcingATemplateNamesTheSemaphoresThatStayUnlimited(t *testing.T) {
	testenv.Long(t)
	s := newShell(t)
	s.expectOutput("template put api/*/v1 --rate 9/24h --observe-only")
	s.expectOutput("edit api/acme/v1 --rate 1/24h --observe-only")
	s.expectOutput("edit api/copied/v1 --rate 1/24h")
	s.expectOutput("edit api/beta/v1 --rate 1/24h --observe-only=false")
	s.expectOutput("create api/other 1 --observe-only")
	s.expectOutput("consume api/plain/v1")
	s.expectOutput("template edit api/*/v1 --rate 8/24h", "!unlimited")
	const enforce = "edit --observe-only=false api/acme/v1"
	const enforced = "templates: {api/*/v1: {budgets: {requests: {rate: 8/24h}}}}\n"
	s.expectExit(0, enforced, "import - --dry-run", "api/acme/v1 stays unlimited",
		"!beta", "!other", "!plain", "!copied")
	s.expectExit(0, enforced+"semaphores: {api/acme/v1: {limit: 1}}", "import - --dry-run --lower", "!stays unlimited")
	s.expectOutput("template edit api/*/v1 --observe-only=false", "api/acme/v1 stays unlimited",
		"`permitd "+enforce+"`", "!beta", "!other", "!plain", "!copied")
	s.expectOutput(enforce)
	s.expectOutput("consume api/acme/v1")
	s.expectExit(cli.ExitNoPermit, "", "consume api/acme/v1")

	// Of 300 such names, only the first ten are listed.
	s.expectOutput("template put job/* 1 --observe-only")
	var file strings.Builder
	for i := range 300 {
		fmt.Fprintf(&file, "  job/%03d: {limit: 2, observe_only: true}\n", i)
	}
	for _, command := range []string{"import - --dry-run", "import -"} {
		s.expectExit(0, "templates: {job/*: {limit: 1}}\nsemaphores:\n"+file.String(), command, "job/009 stays",
			"!job/010 stays", "in all, 300 names of job/*")
	}
}

func TestTheWarningsOfATrialNameNoSemaphoreToATokenThatMayNotRead(t *testing.T) {
	t.Parallel()
	entry := permitd(t, "", "token", "new", "blind", "--scopes", "lease,operate")
	s := shell{T: t, url: serve(t, "--data", inMemory, "--tokens", testenv.TempFile(t, entry.out))}
	token := " --token " + entry.stderr
	s.expectOutput("acquire job/secret --limit 1 --ttl 1h" + token)
	s.expectOutput("template put job/* 5 --observe-only"+token, "no longer enforced", "!secret")
	s.expectOutput("edit job/secret 2 --observe-only" + token)
	s.expectOutput("template edit job/* --observe-only=false"+token, "still only observe", "!secret")
	s.expectOutput("template put *secret* 77 --budget hidden=1/h" + token)
	s.expectOutput("pause *secret*" + token)
	s.expectOutput("template put a/longer/prefix/* 5 --observe-only"+token, "takes names from another template",
		"!secret", "!of 77", "!hidden")
}

func TestResizingAPureRateWarnsThatTheRateStays(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create sms --rate 2/h")
	s.expectOutput("pause sms", "!warning")
	s.expectExit(cli.ExitNoPermit, "", "consume sms", "is paused", "!1000000")
	s.expectOutput("resize sms 10", "sms keeps its rate, and now also has a limit of 10 at a time", "requests=2/1h")
	s.expectOutput("resize sms 11", "!warning")
	s.expectOutput("resize sms none", "sms\t1000000\t", "requests=2/1h", "!warning")
	s.expectOutput("create lock 1")
	s.expectExit(cli.ExitUsage, "", "resize lock none", "limit")
	s.expectOutput("template put mail/* --share-by tenant --share-budget *:calls=2/h")
	s.expectOutput("resize mail/a 10", "mail/a keeps its rate")
	s.expectOutput("edit mail/b 10 --share-budget *:calls=3/h", "!keeps its rate")
	s.expectOutput("resize mail/* 10", "mail/* keeps its rate", "`permitd resize 'mail/*' none` removes")
	s.expectOutput("resize mail/* none", "limit        1000000\n")
}
