//go:build unix

package clitests

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The audit log keeps 1,000 actions. Creating db and 999 more semaphores fills it, and the next action drops db's.
func TestEventsSaysHowFarBackAFullAuditLogReaches(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 1")
	var file strings.Builder
	for i := range 999 {
		fmt.Fprintf(&file, "  s%d: {limit: 1}\n", i)
	}
	expectRun(t, 0, "declared", "semaphores:\n"+file.String(), "import", "-", "--url", url)
	runLine(t, url, "events unknown").expectSilence(t, "events, while nothing is dropped")

	mustRunAll(t, url, "create last 1")

	const notice = "the audit log reaches back to 2" // The 2 begins the year.
	runLine(t, url, "events db").expectStderr(t, "an empty list", 0, notice)
	runLine(t, url, "events db --json").expectStderr(t, "an empty list in JSON", 0, notice)
	runLine(t, url, "events last").expectSilence(t, "a piped list")
	expectContains(t, "a terminal", onTerminal(t, "events", "last", "--url", url), notice)
}
