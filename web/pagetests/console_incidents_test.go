package pagetests

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/testenv"
)

// In these tests an operator who does not know what is wrong follows the advice of the console, or of the commands,
// until the work goes on.

// incident is a cluster with the template of the manual's CI recipe.
type incident struct {
	*permitd
	t   *testing.T
	env []string
	// majority has two of the three nodes.
	majority []*quorumtest.Wire
}

// resolve lets an operator deal with an incident in the browser, and with another on the command line.
func resolve(t *testing.T, inBrowser, onCommandLine func(*incident)) {
	t.Helper()
	testenv.Extended(t)
	for name, operate := range map[string]func(*incident){"browser": inBrowser, "commands": onCommandLine} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := build(t) + ":" + os.Getenv("PATH")
			i := &incident{t: t, majority: []*quorumtest.Wire{
				quorumtest.NewWire(quorum.NewMemory("redis-2")), quorumtest.NewWire(quorum.NewMemory("redis-3")),
			}}
			i.permitd = serveOn(t, []engine.Node{quorum.NewMemory("redis-1"), i.majority[0], i.majority[1]})
			i.env = append(os.Environ(), "PATH="+path, "PERMITD_URL="+i.url)
			i.mustRequest("PUT", "templates/deploy%2F*", "limit=1&ttl_max=2h")
			operate(i)
			i.enter("permitd run deploy/shop --wait 1m -- true") // This comes after all who waited.
		})
	}
}

// enter runs a command line, which must succeed, and returns all that it prints.
func (i *incident) enter(line string) string {
	i.t.Helper()
	cmd := testenv.Command("sh", "-c", line)
	cmd.Env = i.env
	output, err := cmd.CombinedOutput()
	if err != nil {
		i.t.Fatalf("running %s: %v\n%s", line, err, output)
	}
	return string(output)
}

// await repeats a command line until it prints a text.
func (i *incident) await(line, text string) string {
	i.t.Helper()
	return testenv.AwaitText(i.t, text, func() string { return i.enter(line + " || true") })
}

// advised returns the command with a verb that a text suggests. No terminal confirms it, so it gets --yes.
func (i *incident) advised(text, verb string) string {
	i.t.Helper()
	line := regexp.MustCompile("permitd " + verb + "[^`\n]*").FindString(text)
	if line == "" {
		i.t.Fatalf("got this advice, want one with permitd %s:\n%s", verb, text)
	}
	return line + " --yes"
}

// block starts a command that takes deploy/shop as runner-7, and then three jobs that wait for it.
func (i *incident) block(holder string) {
	i.t.Helper()
	startCommand(i.t, i.env, "sh", "-c", holder)
	i.await("permitd ps deploy/shop", "runner-7")
	for n := range 3 {
		startCommand(i.t, i.env, "sh", "-c", fmt.Sprintf("permitd run deploy/shop --holder build-%d -- true", n))
	}
	testenv.AwaitText(i.t, `"waiting":3`, func() string { return i.mustRequest("GET", "semaphores/deploy%2Fshop", "") })
}

// openLongestWait opens the console, and in it the first row. Another semaphore has a shorter wait.
func (i *incident) openLongestWait() *browserTab {
	i.t.Helper()
	i.mustRequest("POST", "semaphores/db/acquire", "limit=1&ttl=1h")
	i.enqueueWaiters("semaphores/db/acquire", "wait=10m")
	v := openTab(i.t, i.url)
	v.waitForText("4 waiting")
	v.clickSelector("tbody a.row")
	v.waitForText("Semaphores / deploy/shop", "3 wait", "runner-7")
	return v
}

func (i *incident) setMajorityDown(down bool) {
	for _, n := range i.majority {
		if down {
			n.Set(quorumtest.FailWrites(errDown))
		} else {
			n.Set(nil)
		}
	}
}

func expectParts(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, want := range parts {
		if !strings.Contains(got, want) {
			t.Errorf("got this, want %q in it:\n%s", want, got)
		}
	}
}

// The holder is gone and its lease has two hours left. A revoke cannot reach it, so the advice leads on to a break.
func TestAnOperatorFreesTheStuckPermitOfADeadRunner(t *testing.T) {
	t.Parallel()
	const dies = "permitd acquire deploy/shop --ttl 2h --holder runner-7"
	resolve(t, func(i *incident) {
		i.block(dies)
		v := i.openLongestWait()
		v.click("build-0")
		v.waitForText("only when it renews", "permitd break deploy/shop")
		v.pictures("why")
		v.clickSelector(".why dd button")
		v.waitForText("only when it renews", "The lease ends in 1 h 5", "break the lease")
		v.pictures("revoke")
		v.click("Break it at once instead…")
		v.waitForText("the limit can be exceeded")
		v.typeInto("reason", "the runner is gone")
		v.click("Break the lease")
		v.waitForText("Why does build-0 wait?")
		v.waitUntil(`document.querySelectorAll("dialog").length === 1`)
	}, func(i *incident) {
		i.block(dies)
		advice := i.enter("permitd why")
		expectParts(i.t, advice, "runner-7", "only when it renews", "exceeds the limit")
		i.enter(i.advised(advice, "revoke"))
		advice = i.enter("permitd why")
		if strings.Contains(advice, "was told") {
			i.t.Errorf("got this, want no claim that a holder without a connection was told:\n%s", advice)
		}
		i.enter(i.advised(advice, "break"))
	})
}

// The holder is still connected, so a revoke is enough.
func TestAnOperatorStopsAHolderThatHangs(t *testing.T) {
	t.Parallel()
	const hangs = "permitd run deploy/shop --ttl 2h --holder runner-7 -- sleep 3600"
	resolve(t, func(i *incident) {
		i.block(hangs)
		v := i.openLongestWait()
		v.waitForText("renew while their holders are connected")
		v.click("build-0")
		v.waitForText("is held by runner-7", "To stop that holder")
		v.clickSelector(".why dd button")
		v.typeInto("reason", "it hangs")
		v.clickSelector("dialog .main")
	}, func(i *incident) {
		i.block(hangs)
		advice := i.enter("permitd why")
		if strings.Contains(advice, "permitd break") {
			i.t.Errorf("got this, want no break while a revoke can reach the holder:\n%s", advice)
		}
		i.enter(i.advised(advice, "revoke"))
	})
}

// Two of three nodes fail. A tab from before the outage, a new tab and the command line must all name them.
func TestAnOperatorFindsTheDeadNodesOfALostQuorum(t *testing.T) {
	t.Parallel()
	resolve(t, func(i *incident) {
		earlier := openTab(i.t, i.url)
		earlier.waitForText("deploy/*", "3 of 3 nodes")
		i.setMajorityDown(true)
		i.await("permitd health", "quorum_unavailable")
		later := openTab(i.t, i.url)
		for _, v := range []*browserTab{earlier, later} {
			v.waitForText("No quorum",
				"This server cannot grant or renew. It can use 1 of 3 nodes, and needs 2. If it alone is cut off",
				"redis-2", "redis-3", "connection refused")
		}
		earlier.pictures("stale")
		later.pictures("outage")
		for _, page := range []string{"Leases", "Policies", "Events"} {
			later.click(page)
			later.waitUntil(fmt.Sprintf("document.title.startsWith(%q)", page))
			later.waitForText("Waiting for the nodes", "redis-2")
		}
		later.click("Nodes")
		later.waitForText("down: does not answer")
		later.pictures("nodes")
		later.click("What to do")
		later.waitUntil(`document.querySelector("#node-failure:target")`)
		later.waitForText("Start a failed node again")
		i.setMajorityDown(false)
		earlier.waitForText("Live", "3 of 3 nodes")
		earlier.waitUntil(`!document.querySelector(".outage, .stale")`)
	}, func(i *incident) {
		i.setMajorityDown(true)
		i.await("permitd health", "quorum_unavailable")
		advice := i.enter(`permitd why; echo "exit $?"`)
		expectParts(i.t, advice, "redis-2", "redis-3", "Start the nodes", "If it alone is cut off",
			"redis#node-failure", "exit 69")
		i.setMajorityDown(false)
	})
}

func TestTheOverviewShowsTheWarningOfARecovery(t *testing.T) {
	t.Parallel()
	const nodes = `{"quorum":1,"items":[{"name":"redis-1","state":"up"}],"warning":"the data is from yesterday"}`
	v := openTab(t, replay(t, serve(t), map[string]string{"/v1/nodes": nodes}))
	v.waitForText("data was lost", "The data is from yesterday.")
}

func TestTheOverviewShowsTheFilesThatServersCannotUse(t *testing.T) {
	t.Parallel()
	const nodes = `{"quorum":1,"items":[{"name":"redis-1","state":"up"}],
		"unusable_files":[{"flag":"--tokens"},{"server":"http://10.0.0.2:7707","flag":"--declare"}]}`
	v := openTab(t, replay(t, serve(t), map[string]string{"/v1/nodes": nodes}))
	v.waitForText("This server", "--tokens unusable", "http://10.0.0.2:7707", "--declare unusable", "Its log says why.")
}

func TestThePageOfNodesShowsThePauseOfARecovery(t *testing.T) {
	t.Parallel()
	const nodes = `{"quorum":1,"resting_ms":3600000,
		"items":[{"name":"redis-1","state":"up","since":"2026-01-01T00:00:00Z","latency_ms":1}]}`
	v := openTab(t, replay(t, serve(t), map[string]string{"/v1/nodes": nodes}))
	v.click("Nodes")
	v.waitForText("Nothing is granted until", "earlier leases must end first")
}

func TestThePageOfNodesSaysWhichSemaphoresARecoveryHoldsBack(t *testing.T) {
	t.Parallel()
	for fields, want := range map[string]string{
		`"resting_ms":30000,"limits_only_ms":30000`: "Semaphores with a limit grant nothing until",
		`"awaits_save":true`:                        "Semaphores with a quota grant nothing until Redis has saved",
	} {
		nodes := `{"quorum":1,` + fields + `,
			"items":[{"name":"redis-1","state":"up","since":"2026-01-01T00:00:00Z","latency_ms":1}]}`
		v := openTab(t, replay(t, serve(t), map[string]string{"/v1/nodes": nodes}))
		v.click("Nodes")
		v.waitForText(want)
	}
}
