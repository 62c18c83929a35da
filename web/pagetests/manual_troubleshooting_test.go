package pagetests

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/policies"
)

// troubleshooting.md must quote only messages that permitd really prints. Most are proven by a transcript: a Markdown
// block of commands and their output, which TestEveryCommandInTheDocumentationWorks runs.

// provokedInGo lists the messages that a transcript cannot provoke quickly. Each names the Go test that does. The
// source of that test must contain the text in check.
var provokedInGo = []struct{ message, file, test, check string }{
	{
		"the lease was not renewed for", "server/command/clitests/run_test.go", "TestRunSaysWhyItStopsTheCommand",
		`"the lease was not renewed for "`,
	},
	{
		"no_leader", "server/httptests/channel_test.go", "TestAReleaseIsAnsweredWhereTheLeaderCannotBeReached",
		"KindNoLeader",
	},
	{
		"no grants until Redis has saved", "server/command/clitests/redis_reboot_test.go",
		"TestRedisThatSavesSlowlyAfterARebootIsNamedAsTheCauseOfTheWait", `"no grants until Redis has saved"`,
	},
	{
		"grant nothing for another", "server/command/clitests/redis_reboot_test.go",
		"TestRedisThatCrashesWithItsServerPausesOnlyLimits", "grant nothing for another",
	},
	{
		"not ready", "server/command/internal/servecmd/announce_test.go",
		"TestWhyAServerIsNotReadyIsLoggedOncePerReason", `"not ready"`,
	},
	{
		"can be spent again", "engine/storage_format_test.go",
		"TestALossOfDataThatEmptiesNoBudgetWarnsThatSpendingIsForgotten",
		`"can be spent again"`,
	},
	{
		quorum.ErrUnwritable.Error(), "engine/localnode/full_test.go",
		"TestAFullDiskIsNamedAndDoesNoHarm", "quorum.ErrUnwritable",
	},
	{
		quorum.ErrOtherCluster.Error(), "engine/quorum/quorum_test.go",
		"TestReadySaysWhyThereIsNoLeader", `"it belongs to a b z"`,
	},
	{
		quorum.ErrMoved.Error(), "engine/quorum/format_test.go",
		"TestUnusableDataStopsAServerAndStaysAsItIs", "quorum.ErrMoved",
	},
	{
		quorum.ErrNewerFormat.Error(), "engine/quorum/format_test.go",
		"TestUnusableDataStopsAServerAndStaysAsItIs", "quorum.ErrNewerFormat",
	},
	{
		quorum.ErrDamaged.Error(), "engine/quorum/format_test.go",
		"TestUnusableDataStopsAServerAndStaysAsItIs", "quorum.ErrDamaged",
	},
	{
		"denies everybody", "server/command/clitests/policy_show_test.go",
		"TestLsTellsOnlyATerminalThatASemaphoreDeniesEverybody", "denies everybody",
	},
	{
		policies.FaultTrap, "policies/runner_test.go",
		"TestCrashesOfWhichSomeRunOutOfTimeDoNotFailSoundRequests", "FaultTrap",
	},
	{
		policies.FaultTimeout, "policies/runner_test.go",
		"TestCrashesOfWhichSomeRunOutOfTimeDoNotFailSoundRequests", "FaultTimeout",
	},
	{policies.FaultOverloaded, "policies/runner_test.go", "TestAnOverloadedPolicySaysSoInTime", "FaultOverloaded"},
	{
		policies.FaultBreakerOpen, "policies/log_test.go", "TestTimeoutsOpenTheBreakerOnlyForTheirSemaphoreAndUser",
		"FaultBreakerOpen",
	},
	{
		"CA cert does not include key usage extension", "deploy/tests/conformance/tls_test.go",
		"TestPythonNeedsACAWithAKeyUsage", `"CA cert does not include key usage extension"`,
	},
	{policies.FaultNotLoaded, "policies/host_test.go", "TestABoundPolicyIsNotDeleted", "FaultNotLoaded"},
}

var (
	blockOrComment = regexp.MustCompile("(?s)```.*?```|<!--.*?-->")
	codeSpan       = regexp.MustCompile("`([^`]+)`")
	// noMessage matches the code spans that readers type: commands, flags, variables, columns, settings, and names in
	// examples.
	noMessage = regexp.MustCompile(`^(permitd|docker|journalctl|ulimit|openssl) |^--|^[A-Z_]+$|` +
		`^(why|run|ps|revoke|acquire|consume|hold_max|min_hold|maxmemory|nested_in|none|http://)$|` +
		`^(db|gpu|my-job|big-job|render-7)$`)
)

// Each text in backticks counts as a message, unless noMessage matches it. It must be in the output of a transcript, or
// in provokedInGo.
func TestEveryMessageThatTroubleshootingQuotesIsProvokedByATest(t *testing.T) {
	t.Parallel()
	read := func(file string) string { return string(readPage(t, file)) }
	page := read("../docs/troubleshooting.md")
	printed := slices.Concat(outputsOf(page), outputsOf(read("../testdata/transcripts/troubleshooting-messages.md")))
	for _, p := range provokedInGo {
		_, body, _ := strings.Cut(read("../../"+p.file), "\nfunc "+p.test+"(")
		body, _, _ = strings.Cut(body, "\n}\n")
		if !strings.Contains(body, p.check) {
			t.Errorf("%s has no %s that checks for %s", p.file, p.test, p.check)
		}
		printed = append(printed, p.message)
	}

	// Numbers and durations vary, so both sides have 0 in their place.
	all := number.ReplaceAllString(strings.Join(printed, "\n"), "0")
	quotes := codeSpan.FindAllStringSubmatch(blockOrComment.ReplaceAllString(page, ""), -1)
	for _, quote := range quotes {
		words := regexp.MustCompile(`\b` + regexp.QuoteMeta(number.ReplaceAllString(quote[1], "0")) + `\b`)
		if !noMessage.MatchString(quote[1]) && !words.MatchString(all) {
			t.Errorf("no test provokes %q: add it to testdata/transcripts/troubleshooting-messages.md", quote[1])
		}
	}
	if len(quotes) == 0 {
		t.Error("the page quotes nothing")
	}
}

// outputsOf returns the outputs that TestEveryCommandInTheDocumentationWorks expects of the commands of a page.
func outputsOf(page string) (outputs []string) {
	for _, b := range blocksOf([]byte(page)) {
		if b.language != "console" || b.note == "unchecked" {
			continue
		}
		steps := strings.Split("\n"+b.text, "\n$ ")
		outputs = append(outputs, steps[0]) // of a command that an earlier block has started
		for _, step := range steps[1:] {
			_, output := cutCommand(step)
			outputs = append(outputs, output)
		}
	}
	return outputs
}
