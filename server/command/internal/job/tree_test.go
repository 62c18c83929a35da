//go:build unix

package job

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	_ "github.com/permitd/permitd/engine/testenv" // It isolates the tests from the terminal.
)

// filter returns the processes that end with a job. With KeepDaemons, it spares those that have left for a session of
// their own. The session -1 is one that could not be read.
func TestOnlyAProcessThatIsKnownToBeInAnotherSessionIsKept(t *testing.T) {
	t.Parallel()
	const supervisorPID, commandPID, callersSession = 10, 11, 5
	tree := Spec{KeepDaemons: true}.tree(supervisorPID, commandPID, callersSession, callersSession)
	var got []string
	for _, p := range tree.filter([]processInfo{
		{name: "command", pid: 11, parent: 10, session: 11, started: "1"},
		{name: "its child", pid: 12, parent: 11, session: 11, started: "1"},
		{name: "unknown", pid: 13, parent: 12, session: -1, started: "1"},
		{name: "daemon", pid: 14, parent: 13, session: 14, started: "1"},
		{name: "forked before setsid", pid: 15, parent: 14, session: 5, started: "1"},
		{name: "forked after setsid", pid: 16, parent: 14, session: 14, started: "1"},
		{name: "stranger", pid: 17, parent: 1, session: 5, started: "1"},
	}) {
		got = append(got, p.name)
	}
	if diff := cmp.Diff([]string{"command", "its child", "unknown", "forked before setsid"}, got); diff != "" {
		t.Errorf("the job's processes (-want +got):\n%s", diff)
	}
}

// The pids have wrapped around between the start of tee and that of the worker, which writes to tee's pipe.
func TestTheStartTimeAndNotThePIDTellsWhichProcessIsOlder(t *testing.T) {
	t.Parallel()
	tee, worker := processInfo{pid: 32000, startTicks: 99}, processInfo{pid: 300, startTicks: 100}
	if got := compareStart(tee, worker); got >= 0 {
		t.Errorf("got the order %d, want tee before the worker", got)
	}
}

// A script has failed while `dump | gzip | timeout 1h upload &` runs. If gzip got the signal before the children of
// timeout, the upload would see the end of its input, and publish half a dump.
func TestALaterStageAndItsChildrenGetTheSignalBeforeAnEarlierStage(t *testing.T) {
	t.Parallel()
	const supervisorPID = 10
	var got []string

	for _, p := range inSignalOrder([]processInfo{
		{name: "dump", pid: 12, parent: supervisorPID},
		{name: "gzip", pid: 13, parent: supervisorPID},
		{name: "timeout", pid: 14, parent: supervisorPID},
		{name: "upload", pid: 15, parent: 14},
		{name: "query", pid: 16, parent: 12},
		{name: "curl", pid: 17, parent: 15},
	}) {
		got = append(got, p.name)
	}

	if diff := cmp.Diff([]string{"timeout", "upload", "curl", "gzip", "dump", "query"}, got); diff != "" {
		t.Errorf("the order (-want +got):\n%s", diff)
	}
}
