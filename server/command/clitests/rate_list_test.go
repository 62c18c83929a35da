package clitests

import (
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/server/command/internal/cli"
)

// commandStep is a command line, with its exit code and a part of what it prints.
type commandStep struct {
	line string
	code int
	text string
}

func runCommandSteps(t *testing.T, url string, steps []commandStep) {
	t.Helper()
	for _, step := range steps {
		expectRun(t, step.code, step.text, "", strings.Fields(step.line+" --url "+url)...)
	}
}

var budgetRow = regexp.MustCompile(`(?m)^(?:budget|quota) +(.*)$`)

// budgetsShown returns the budgets that permitd get prints, separated by spaces.
func budgetsShown(t *testing.T, url, name string) string {
	t.Helper()
	var budgets []string
	for _, row := range budgetRow.FindAllStringSubmatch(mustRun(t, "get", name, "--url", url), -1) {
		budgets = append(budgets, row[1])
	}
	return strings.Join(budgets, " ")
}

func TestRateFlagsFormOneList(t *testing.T) {
	const both = "requests=5/1s requests2=100/1m,counts=requests"
	for name, c := range map[string]struct{ lines, want string }{
		"a request":           {"consume x --rate 100/m;5/s", both},
		"repeated, a request": {"acquire x --rate 9/m --rate 5/s --rate 100/60s", both},
		"run":                 {"run x --rate 5/s --rate 100/m -c true", both},
		"create":              {"create x --rate 100/m;5/s", both},
		"repeated, create":    {"create x --rate 9/m --rate 5/s --rate 100/60s", both},
		"a template":          {"template put x* --rate 5/s;100/m | consume x", both},
		"an edit of a template": {
			"template put x* --rate 1/s;2/m;3/h | template edit x* --rate 5/s;100/m | consume x", both,
		},
		"a list drops an old burst": {"create x --rate 7/h,burst=2 | edit x --rate 5/s;100/m", both},
		"a list skips another budget": {
			"create x --quota requests2=9/day,counts=requests | edit x --rate 5/s;100/m",
			"requests=5/1s requests2=9/day,counts=requests requests3=100/1m,counts=requests",
		},
		"one rate keeps the longer one":       {"create x --rate 1/s;100/m | edit x --rate 5/s", both},
		"one rate changes its own period":     {"create x --rate 5/s;7/m | edit x --rate 100/m", both},
		"one rate replaces a list of callers": {"consume x --rate 5/s;100/m | edit x --rate 7/h", "requests=7/1h"},
		"an empty value removes the list":     {"create x 3 --rate 5/s;100/m | edit x --rate=", ""},
	} {
		t.Run(name, func(t *testing.T) {
			url := serveInMemory(t)
			mustRunAll(t, url, strings.Split(c.lines, " | ")...)
			expectEqual(t, "the budgets", budgetsShown(t, url, "x"), c.want)
		})
	}
}

func TestTheCommandsExplainAList(t *testing.T) {
	url := serveInMemory(t)
	runCommandSteps(t, url, []commandStep{
		{"create x --rate 5/s;", cli.ExitUsage, "empty item"},
		{"create x --rate 5/m;9/60s", cli.ExitUsage, "two rates for the period 1m"},
		{"create x --rate 5/s --budget requests=9/m", cli.ExitUsage, "set twice"},
		{"consume x --rate 5/m;9/60s", cli.ExitUsage, "two rates for the period 1m"},
		{"consume y --rate 5/m --rate 9/60s", 0, "--rate 5/m is ignored"},
		{"create x --rate 5/s;100/m", 0, "requests=5/1s,requests2=100/1m"},
		{"resize x 5/s;9/m", cli.ExitUsage, "`permitd edit x --rate '5/s;9/m'`"},
		{"edit x --rate 6/s", 0, "x keeps its rate 100/1m too; to remove that, run `permitd edit x --budget requests2=`"},
	})
	expectRun(t, 0, "requests2=100/5m", "", "create", "z", "--rate", "5/s", "--rate", "100/5 min", "--url", url)
	expectRun(t, cli.ExitUsage, "write 't2=100/5 min,counts=t'", "",
		"create", "w", "--budget", "t=5/s", "--budget", "t=100/5 min", "--url", url)
}

func TestAFileTakesAListOfRates(t *testing.T) {
	url := serveInMemory(t)
	const file = `semaphores: {x: {budgets: {requests: {rate: "100/m,burst=7; 5/s"}}}}`
	expectRun(t, 0, "", file, "import", "-", "--url", url)
	expectEqual(t, "the budgets", budgetsShown(t, url, "x"), "requests=5/1s requests2=100/1m,burst=7,counts=requests")
	expectRun(t, 0, "", file, "import", "-", "--dry-run", "--exit-code", "--url", url)
}

func TestConsumePeeksAndRefills(t *testing.T) {
	const login = "consume login --rate 1/h;5/day"
	runCommandSteps(t, serveInMemory(t), []commandStep{
		{login + " --peek", 0, "requests\t1\t1/1h\nrequests2\t5\t5/24h\n"},
		{"get login", cli.ExitUsage, ""},
		{login, 0, ""},
		{login, cli.ExitNoPermit, ""},
		{"consume login --peek", 0, "requests\t0\t1/1h\nrequests2\t4\t5/24h\n"},
		{"consume login --peek --json", 0, `"remaining": 4`},
		{"consume login --refill", cli.ExitUsage, "needs rate"},
		{"consume login --refill --rate 9/h", cli.ExitConfiguration, "another rate"},
		{login + " --peek --refill", cli.ExitUsage, "cannot be combined"},
		{login + " --peek --wait 1s", cli.ExitUsage, "without wait"},
		{login + " --peek --cost requests=1", cli.ExitNoPermit, ""},
		{login + " --refill --cost requests=1", cli.ExitUsage, "leave cost out"},
		{login + " --refill", 0, "requests\t1\t1/1h\nrequests2\t5\t5/24h\n"},
		{login, 0, ""},
		{"consume lock --limit 1 --peek", 0, "no balance"},
	})
}

// The operator has set a rate for report and a limit for sms. Requests add the other half of each.
func TestTheCommandsShowAdditionsAndNeverCopyThem(t *testing.T) {
	url := serveInMemory(t)
	mustRunAll(t, url, "create report --rate 9/h", "create sms 4", "template put t/* 4",
		"consume report --limit 7", "consume sms --rate 3/h;5/day", "consume t/a --rate 3/h")

	expectEqual(t, "the budgets", budgetsShown(t, url, "sms"), "requests=3/1h requests2=5/24h,counts=requests")
	runCommandSteps(t, url, []commandStep{
		{"get report", 0, "\nlimit        7\n"},
		{"get report", 0, "\nnamed_limit  7\n"},
		{"get sms", 0, "\nnamed_rate   3/1h;5/24h\n"},
		{"ls", 0, "report\t7\t"},
		{"ls", 0, "requests=3/1h,requests2=5/24h\trequests=2,requests2=4\n"},
		{"ls t/", 0, "requests=3/1h\trequests=2\n"},
		{"edit report --ttl 1m", 0, "report\t7\t"},
		{"edit sms --ttl 1m", 0, "requests=3/1h"},
	})
	file := mustRun(t, "export", "--all", "--url", url)
	for _, value := range []string{"limit: 7", "3/1h", "5/24h"} {
		expectAbsent(t, "the export", file, value)
	}
	runCommandSteps(t, url, []commandStep{
		{"resize report none", 0, "a limit that a request names applies; dropped the named limit 7"},
		{"edit sms --rate=", 0, "dropped the named rate 3/1h;5/24h until the next such request; to override requests"},
	})
	for _, name := range []string{"report", "sms"} {
		expectAbsent(t, name, mustRun(t, "get", name, "--url", url), "named_")
	}
}
