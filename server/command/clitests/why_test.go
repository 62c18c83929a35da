package clitests

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// permitd why explains a wait, and suggests commands that end it. These tests run the suggested commands.

// render-7 holds the licence. big-job waits for it and reserves 3 of the 4 GPUs, so my-job cannot get 2 of them.
func TestTheCommandThatWhyPrintsRemovesTheWaiter(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	run := func(line string) string { return mustRun(t, append(strings.Fields(line), "--url", url)...) }
	startJob := func(line string) <-chan result {
		done := make(chan result, 1)
		go func() { done <- permitd(t, "", append([]string{"run", "--url", url}, strings.Fields(line)...)...) }()
		return done
	}
	run("create gpu 4")
	run("create licence 1")
	run("acquire licence --ttl 1h --holder render-7")
	big := startJob("gpu=3 licence --holder big-job -- true")
	testenv.AwaitText(t, "\twaits\t\t\tlicence\t", func() string { return run("line gpu") })
	expectContains(t, "get gpu", run("get gpu"), "waits_for    other_semaphore licence\n")
	small := startJob("gpu=2 --holder my-job -- true")
	testenv.AwaitText(t, "my-job", func() string { return run("line gpu") })

	// The groups are the command that removes big-job, and the ID in that command.
	explanation := regexp.MustCompile(`^my-job has waited \w+ for 2 permits of gpu. ` +
		`All 4 are free, but 3 are reserved for big-job.
big-job has waited \w+ for gpu=3 and licence. licence \(1 of 1\) is held by render-7, for \w+. ` +
		`render-7 has no connection, .+ a break exceeds the limit.

  To stop that holder:   permitd revoke licence \w+
  To remove big-job:     permitd (revoke gpu (\w+))

To serve my-job next, run .permitd promote gpu \w+.\. To remove the request, run .permitd revoke gpu \w+.\.
$`)
	found := explanation.FindStringSubmatch(run("why my-job"))
	if found == nil || !strings.Contains(run("line gpu"), "\t"+found[2]+"\n") {
		t.Fatalf("why my-job: got\n%s\nwant the chain of causes, and a command that removes big-job by its ID in\n%s",
			run("why my-job"), run("line gpu"))
	}
	run(found[1] + " --yes --reason stuck")
	(<-big).expectStderr(t, "big-job", cli.ExitLost, "removed the request from the queue: stuck")
	(<-small).expectCode(t, "my-job", 0)

	run("pause gpu --reason drivers")
	got := run("get gpu") + run("why")
	const hint = "\nNo request waits. If callers are refused, " +
		"`permitd why NAME` says what a request for that semaphore would meet.\n"
	if !strings.Contains(got, "pause_reason drivers\n") || !strings.HasSuffix(got, hint) {
		t.Errorf("get and why: got %q, want the pause_reason drivers, and last the hint that no request waits", got)
	}
}

// suggestedCommands returns the arguments of the commands in what why has printed.
func suggestedCommands(printed string) (commands [][]string) {
	for _, found := range regexp.MustCompile(`(?m)^  .+: +permitd (.+)$`).FindAllStringSubmatch(printed, -1) {
		args := strings.Fields(found[1])
		if i := slices.Index(args, "''"); i >= 0 {
			args[i] = ""
		}
		if args[0] == "revoke" {
			args = append(args, "--yes")
		}
		commands = append(commands, args)
	}
	return commands
}

func TestTheCommandsThatWhyPrintsOpenAClosedSemaphoreAndRefillATenant(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	run := func(line string) string { return mustRun(t, append(strings.Fields(line), "--url", url)...) }
	run("create db 1 --share-by tenant --share-budget *:calls=1/2400h")
	run("consume db --attr tenant=acme")
	run("edit db --disabled-slots 0")
	run("pause db")
	done := make(chan result, 1)
	go func() { done <- permitd(t, "", "acquire", "db", "--attr", "tenant=acme", "--wait", "5m", "--url", url) }()
	testenv.AwaitText(t, "has waited", func() string { return run("why db") })

	// The first two commands end the pause and enable the slot. Then a third refills the tenant's budget.
	for _, want := range []int{2, 1} {
		printed := run("why db")
		if len(suggestedCommands(printed)) != want {
			t.Fatalf("why db offers %d commands, want %d:\n%s", len(suggestedCommands(printed)), want, printed)
		}
		for _, args := range suggestedCommands(printed) {
			mustRun(t, append(args, "--url", url)...)
		}
	}
	(<-done).expectCode(t, "the waiter", 0)
}

// acme spends its own 100 tokens, which leaves 50 in the common budget. beta waits for 100. Refilling the common budget
// serves beta, and must leave acme's own budget empty.
func TestTheRefillThatWhyOffersLeavesTheTenantsQuotasAlone(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	run := func(line string) string { return mustRun(t, append(strings.Fields(line), "--url", url)...) }
	run("template put llm/* --share-by tenant --budget tokens=150/2400h --share-budget *:tokens=100/2400h")
	run("consume llm/a --attr tenant=acme --cost tokens=100")
	done := make(chan result, 1)
	go func() {
		done <- permitd(t, "", "consume", "llm/a", "--attr", "tenant=beta",
			"--cost", "tokens=100", "--wait", "5m", "--url", url)
	}()
	advice := testenv.Await(t, "beta waits", func() (string, bool) {
		text := run("why llm/a")
		return text, len(suggestedCommands(text)) == 1
	})
	run(strings.Join(suggestedCommands(advice)[0], " "))
	(<-done).expectCode(t, "the waiter", 0)
	run("template refill llm/* --common")
	expectContains(t, "why llm/a", run("why llm/a"),
		"The budget tokens has 150 left. The tenant acme has its own budget tokens, which has 0 left")
	for line, want := range map[string]string{
		"refill llm/a --common --share acme": "must not be given with share",
		"refill llm/a daily --common":        "llm/a has no common budget daily",
		"refill --all --common":              "pass --all without",
	} {
		r := permitd(t, "", append(strings.Fields(line), "--url", url)...)
		if r.code == 0 || !strings.Contains(r.stderr, want) {
			t.Errorf("%s: got %+v, want a failure with %q", line, r, want)
		}
	}
	expectContains(t, "events", run("events"), "tokens of the common budgets")
}
