package clitests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
	"github.com/permitd/permitd/server/internal/lint"
)

// permitd undeclare hands a semaphore back to its callers. A text that begins with ! must not be printed.

func TestGetSaysWhoDefinesASemaphoreOnItsWayToAnOperatorAndBack(t *testing.T) {
	s := newShell(t)
	const program = "consume mail --limit 2 --rate 5/300d --wait 0"
	s.expectOutput(program)
	s.expectOutput("get mail", "defined_by   its callers\n", "limit        2\n", "requests=5/7200h", "burst        requests=5\n")

	s.expectOutput("edit mail --rate 9/300d,burst=4",
		"mail now ignores the limit and the rate that its callers name; to hand it back, run `permitd undeclare mail`")
	s.expectOutput(program)
	s.expectOutput("get mail", "defined_by   an operator\n", "burst        requests=4\n")

	s.expectOutput("undeclare mail", "keeps its limit and rate until a request names its own", "!while anybody")
	s.expectOutput("get mail", "defined_by   nobody", "requests=9/7200h")

	s.expectOutput(program)
	s.expectOutput("get mail", "defined_by   its callers\n", "requests=5/7200h", "balance      requests=2\n")
	s.expectOutput("undeclare mail", "!warning")

	s.expectOutput("template put ma* 2 --rate 5/300d")
	s.expectOutput("get mail", "template     ma*\n", "!defined_by")
}

func TestAPauseLeavesASemaphoreToItsCallers(t *testing.T) {
	s := newShell(t)
	s.expectOutput("consume sms --rate 100/300d")
	s.expectOutput("pause sms", "!warning")
	s.expectOutput("resume sms", "!warning")
	s.expectOutput("consume sms --rate 2/300d")

	s.expectOutput("get sms", "defined_by   its callers\n", "requests=2/7200h", "!changed")
	s.expectOutput("export", "!sms")
	s.expectOutput("undeclare sms", "!warning")
}

func TestDisplaysCountOnlyTheHoldersOfAnAddedLimit(t *testing.T) {
	s := newShell(t)
	for range 3 {
		s.expectOutput("acquire api --rate 1000/m --ttl 1h --holder bystander")
	}
	s.expectOutput("ps api", "!none")
	s.expectOutput("acquire api --limit 1 --ttl 1h --wait 0 --holder locker")

	const use = "1 of 1, and 3 without a limit"
	s.expectOnTerminal("ls", use)
	s.expectOnTerminal("get api", use, "!named_use")
	s.expectOutput("get api", "in_use       4\n", "named_use    "+use)
	s.expectOutput("ls", "!"+use)
	s.expectOutput("ps api --holder bystander", "\tnone\n")
	s.expectOutput("ps api --holder locker", "!none")
	s.expectOutput("why api", "api (1 of 1) is held by locker", "!bystander")
}

func TestUndeclareRefusesWhatCallersCannotName(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create api 2 --quota daily=9/day --ttl 1m")
	s.expectExit(cli.ExitUsage, "", "undeclare api", "remove them first", "ttl 1m", "daily")
	s.expectOutput("create db 2")
	s.expectOutput("pause db")
	s.expectExit(cli.ExitUsage, "", "undeclare db", "db is paused")
	s.expectOutput("template put ci/* 1")
	s.expectExit(cli.ExitUsage, "", "undeclare ci/unused", "matches the template ci/*")
}

// Callers hold r/lock with the limit 1, and have named a limit and a rate for r/both.
func TestADefinitionThatAllowsMoreThanCallersHaveNamedWarns(t *testing.T) {
	t.Parallel()
	const (
		rate, quota = "budgets: {requests: {rate: 50/1s}}", "budgets: {requests: {quota: 50, per: day}}"
		template    = "the template r/* allows more than callers have named: it "
		declaration = "the declaration allows more than callers have named: it "
		none        = "!allows more"
	)
	for _, c := range []struct{ file, command, want string }{
		{"templates: {r/*: {" + rate + "}}", "template put r/* --rate 50/s", none},
		{"templates: {r/*: {limit: 2}}", "template put r/* 2", template + "raises the limit of r/lock from 1 to 2\n"},
		{"templates: {r/*: {limit: 1, " + quota + "}}", "template put r/* 1 --quota requests=50/day", none},
		{"templates: {r/*: {limit: 1, " + rate + "}}", "template put r/* 1 --rate 50/s", none},
		{"templates: {r/*x: {limit: 9}}", "template put r/*x 9", none},
		{"semaphores: {r/lock: {limit: 2}}", "resize r/lock 2", declaration + "raises the limit of r/lock from 1 to 2\n"},
		{"semaphores: {r/both: {limit: 3}}", "edit r/both --rate=", none},
		{"semaphores: {r/lock: {limit: 1, " + rate + "}}", "edit r/lock --rate 50/s", none},
		{"semaphores: {r/new: {limit: 9}}", "create r/new 9", none},
	} {
		for _, command := range []string{"import - --dry-run", "import -", c.command} {
			t.Run(c.command+" by "+command, func(t *testing.T) {
				s := newShell(t)
				s.expectOutput("acquire r/lock --limit 1 --ttl 1h")
				s.expectOutput("consume r/both --limit 3 --rate 5/300d")

				s.expectExit(0, c.file, command, c.want)
			})
		}
	}
}

// The operator has undeclared db too early, and must raise its limit again, since no caller may.
func TestRestoringTheCallersLimitAfterUndeclareIsNoCauseForAWarning(t *testing.T) {
	t.Parallel()
	for _, command := range []string{"import - --dry-run", "import -", "resize db 3"} {
		t.Run(command, func(t *testing.T) {
			s := newShell(t)
			s.expectOutput("acquire db --limit 3 --ttl 1h")
			s.expectOutput("resize db 1")
			s.expectOutput("undeclare db")

			s.expectExit(0, "semaphores: {db: {limit: 3}}", command, "!allows more")
		})
	}
}

func TestADryRunJudgesANameByTheEntryThatWillDefineIt(t *testing.T) {
	s := newShell(t)
	s.expectOutput("acquire r/a --limit 1 --ttl 1h")
	s.expectOutput("acquire r/b/1 --limit 1 --ttl 1h")
	const file = "{semaphores: {r/a: {limit: 1}}, templates: {r/*: {limit: 9}, r/b/*: {limit: 1}}}"

	s.expectExit(0, file, "import - --dry-run", "!allows more")
	s.expectExit(0, file, "import -", "!allows more")
}

func TestANewTemplateFindsALockBehindManyOtherNames(t *testing.T) {
	s := newShell(t)
	for i := range lint.SearchMax + 1 {
		response, err := testenv.HTTP.Post(fmt.Sprintf("%s/v1/semaphores/r%04d/consume?rate=1/h", s.url, i), "", nil)
		testenv.NoError(t, err)
		testenv.NoError(t, response.Body.Close())
	}
	s.expectOutput("acquire rz --limit 1 --ttl 1h")
	const want = "it raises the limit of rz from 1 to 2\n"

	s.expectExit(0, "templates: {r*: {limit: 2}}", "import - --dry-run", want)
	s.expectOutput("template put r* 2", want)
}

// The limit of 5 is the operator's own, so restoring it would give the callers' lock more holders.
func TestTheAdviceToHandBackRestoresNoLimitOfAnOperator(t *testing.T) {
	s := newShell(t)
	s.expectOutput("acquire db --limit 1 --ttl 1h")
	s.expectOutput("resize db 5")
	s.expectOutput("undeclare db")

	s.expectExit(0, "", "resize db 1", "run `permitd undeclare db`", "!resize db 5")
}

// enqueuePoller leaves a request for db in the queue. named has the limit and the rate that it names.
func (s shell) enqueuePoller(key, named string) {
	s.Helper()
	const poll = "/v1/semaphores/db/acquire?wait=0&stay=10m&ttl=1h"
	response, err := testenv.HTTP.Post(s.url+poll+"&key="+key+"&"+named, "", nil)
	testenv.NoError(s.T, err)
	testenv.NoError(s.T, response.Body.Close())
	expectEqual(s.T, "the status of the poll", response.Status, "423 Locked")
}

// An operator has slowed db down, and hands it back while its workers wait. They cannot adopt it, so undeclare and why
// say what they name. Following either must serve them, and leave db to their limit and rate.
func TestTheAdviceForWaitersThatCannotAdoptServesThem(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		// slowed has the operator's limit and flags, and named the parameters of the workers.
		slowed, named string
		says          string
		// afterwards has parts of the output of permitd get.
		afterwards []string
	}{
		"a lower limit and a lower rate": {
			"2 --rate 1/300d", "limit=4&rate=1000/s",
			"db still has the limit 2 and the rate 1/7200h, but its waiters name the limit 4 and the rate 1000/1s",
			[]string{"limit        4\n", "requests=1000/1s"},
		},
		"a limit for a rate": {
			"1 --rate 9/300d,burst=5", "rate=9/300d,burst=5",
			"but its waiters name no limit and the rate 9/7200h,burst=5",
			[]string{"limit        1000000\n", "burst        requests=5\n"},
		},
		"a limit in place of a rate": {
			"1", "rate=9/300d", "has the limit 1 and no rate, but", []string{"limit        1000000\n", "requests=9/"},
		},
		"a lower limit": {
			"1", "limit=4", "but its waiters name the limit 4 and no rate", []string{"limit        4\n"},
		},
		"a rate for a limit": {
			"4 --rate 1/300d", "limit=4", "but its waiters name the limit 4 and no rate", []string{"!requests="},
		},
		"a rate in place of a limit": {
			"--rate 1/300d", "limit=4", "has no limit and the rate", []string{"limit        4\n", "!requests="},
		},
	} {
		for _, way := range []string{"undeclare", "why", "why after a template"} {
			t.Run(name+"/"+way, func(t *testing.T) {
				s := newShell(t)
				slow, handBack, ask := "create db ", "undeclare db", strings.Fields(way)[0]
				if way == "why after a template" {
					slow, handBack = "template put d* ", "template rm d* --yes"
				}
				s.expectOutput(slow + c.slowed)
				s.expectOutput("acquire db --ttl 1h")
				s.enqueuePoller("first", c.named)
				s.enqueuePoller("second", c.named)
				s.expectOutput(handBack)
				s.expectOutput("get db", c.says)

				r := permitd(t, "", ask, "db", "--url", s.url)
				s.checkOutput(ask, r.out+r.stderr, []string{c.says, "!permitd refill"})
				_, advice, _ := strings.Cut(r.out+r.stderr, "let them adopt it")
				advice, _, _ = strings.Cut(advice, "\n")
				advised, _ := advisedLines(advice)
				if got := strings.Count(r.out+r.stderr, "let them adopt it"); got != 1 {
					t.Fatalf("got the advice %d times in %+v, want it once", got, r)
				}
				for _, command := range advised {
					s.expectOutput(command)
				}

				get := func() string { return mustRun(t, "get", "db", "--url", s.url) }
				testenv.AwaitText(t, "in_use       3\n", get)
				s.expectOutput("get db", append(c.afterwards, "!an operator", "!waiters name")...)
			})
		}
	}
}

func TestNothingIsSaidOfWaitersThatNameNothingElseOrAreOverruled(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create db 1")
	s.expectOutput("acquire db --ttl 1h")
	s.enqueuePoller("nothing", "")
	s.expectOutput("undeclare db", "keeps its limit and rate until", "while anybody holds or waits", "!waiters name")
	s.expectOutput("edit db --description mine")
	s.enqueuePoller("same", "limit=1")
	s.expectOutput("undeclare db", "!waiters name")
	s.expectOutput("why db", "!waiters name")
	s.enqueuePoller("more", "limit=2")
	s.expectOutput("why db", "waiters name the limit 2")

	s.expectOutput("edit db --description ours")

	s.expectOutput("why db", "!waiters name")
}

func TestWhyAdvisesNoUndeclareThatWouldBeRefused(t *testing.T) {
	s := newShell(t)
	s.expectOutput("template put d* 1 --ttl 7s")
	s.expectOutput("acquire db --ttl 1h")
	s.enqueuePoller("worker", "limit=2")
	s.expectOutput("template rm d* --yes")

	s.expectOutput("why db", "waiters name the limit 2", "keeps them all until it is idle", "!undeclare")
}

// A rolling deployment changes the limit in a program from 5 to 3, as the manual describes it.
func TestAResizeIsTheWayOutOfALimitMismatch(t *testing.T) {
	s := newShell(t)
	const oldProgram, newProgram = "acquire db --limit 5 --ttl 1h --wait 0", "acquire db --limit 3 --ttl 1h --wait 0"
	s.expectOutput(oldProgram)
	refused := permitd(t, "", append(strings.Fields(newProgram), "--url", s.url)...)
	expectContains(t, "the error", refused.stderr, "must resize the semaphore or")

	s.expectExit(0, "", "resize db 3", "skip the resize if the callers will name 3")
	s.expectOutput(oldProgram)
	s.expectOutput("undeclare db")
	s.expectOutput(newProgram)

	s.expectOutput("get db", "limit        3\n", "in_use       3\n", "defined_by   its callers\n")
}

// The same deployment has a name for each customer, which nobody could resize one by one.
func TestATemplateIsTheWayOutOfALimitMismatchOnManyNames(t *testing.T) {
	s := newShell(t)
	const oldProgram, newProgram = " --limit 5 --ttl 1h --wait 0", " --limit 3 --ttl 1h --wait 0"
	s.expectOutput("acquire convert/acme" + oldProgram)
	s.expectOutput("acquire convert/beta" + oldProgram)
	refused := permitd(t, "", strings.Fields("acquire convert/acme"+newProgram+" --url "+s.url)...)
	expectContains(t, "the error", refused.stderr, "with a name for each customer, put a template, as ")

	s.expectOutput("template put convert/* 3")

	for _, name := range []string{"convert/acme", "convert/beta"} {
		s.expectOutput("acquire " + name + newProgram)
		s.expectOutput("acquire " + name + oldProgram)
		s.expectOutput("get "+name, "limit        3\n", "in_use       3\n")
	}
}

// Callers have named the limit 1 and a rate for db. The last command of each case is checked.
func TestTheWarningsAboutCallersComeOnlyWhereTheyAreTrue(t *testing.T) {
	t.Parallel()
	const raisesLimit, handBack = "raises the limit of db from 1 to 2", "to hand it back"
	const liftsLimits = "any limit that callers pass"
	for name, c := range map[string]struct{ commands, want string }{
		"a declaration raises an added limit": {"template put d* --rate 5/s; resize db 2", raisesLimit},
		"a template raises an added limit":    {"template put d* --rate 5/s; template put db* 2", raisesLimit},
		"a trial has its own warning":         {"edit db 9 --observe-only", "!allows more"},
		"a deleted trial is not the callers'": {
			"template put d* 1 --observe-only; template rm d* --yes; template put db* 9", "!allows more",
		},
		"a deleted template has other settings": {
			"template put d* 1 --ttl 7s; template rm d* --yes; resize db 2", "!" + handBack,
		},
		"a new trial lifts the callers' limits": {"template put db* 1 --observe-only", liftsLimits},
		"a wider template has overridden the callers already": {
			"template put d* 1; template put db* 1 --observe-only", "!" + liftsLimits,
		},
		"an import is meant to stay": {"import -", "!" + handBack},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShell(t)
			s.expectOutput("acquire db --limit 1 --rate 5/300d --ttl 1h")
			commands := strings.Split(c.commands, "; ")
			for _, command := range commands[:len(commands)-1] {
				s.expectOutput(command)
			}

			s.expectExit(0, "semaphores: {db: {limit: 1}}", commands[len(commands)-1], c.want)
		})
	}
}

func TestUndeclareCountsANameWithOnlyWaitersAsBusy(t *testing.T) {
	s := newShell(t)
	s.expectOutput("create db --rate 1/300d")
	s.expectOutput("consume db")
	s.enqueuePoller("worker", "")

	s.expectOutput("undeclare db", "while anybody holds or waits")
}
