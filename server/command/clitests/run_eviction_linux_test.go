package clitests

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// A scheduler evicts a job with SIGTERM, and starts it again. startKeyedRun starts the first permitd run, with the key
// v42, and startRivalRun a second one with the same key. The second job exits with 42 to show that it ran.

// stoppableJob prints its fence. At a signal it waits for the end of its input, and then does what follows in its trap.
func stoppableJob(onSignal string) string {
	return `trap 'cat; ` + onSignal + `' TERM INT; echo $PERMITD_FENCE; while :; do sleep 0.1; done`
}

func TestALaterRunWithTheSameKeyRepeatsOnlyAJobThatSIGTERMCutShort(t *testing.T) {
	t.Parallel()
	const ranAgain = 42
	for name, test := range map[string]struct {
		signal   syscall.Signal
		onSignal string
		want     int
	}{
		"the command fails":            {signal: syscall.SIGTERM, onSignal: "exit 1", want: ranAgain},
		"the command dies of a signal": {signal: syscall.SIGTERM, onSignal: "kill -KILL $$", want: ranAgain},
		"the command still succeeds":   {signal: syscall.SIGTERM, onSignal: "exit 0", want: cli.ExitLost},
		"the signal is SIGINT":         {signal: syscall.SIGINT, onSignal: "exit 1", want: cli.ExitLost},
	} {
		t.Run(name, func(t *testing.T) {
			url := serve(t, "--data", inMemory)
			first, input, _ := startKeyedRun(t, url, stoppableJob(test.onSignal))
			err := errors.Join(first.Process.Signal(test.signal), input.Close())
			if err != nil {
				t.Fatal(err)
			}
			awaitEnd(t, first)
			codes := make(chan int, 1)

			stderr := startRivalRun(t, url, codes, "--wait=0", "-c", "exit 42")

			got := testenv.Receive(t, "the second run ends", codes)
			if got != test.want {
				t.Errorf("the second run: got the exit code %d and %q, want %d", got, stderr, test.want)
			}
		})
	}
}

func TestAWaitingRunReplacesAnEvictedOneOnceItsJobIsGone(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	gone := filepath.Join(t.TempDir(), "gone")
	first, input, fence := startKeyedRun(t, url, stoppableJob("touch "+gone+"; exit 1"))
	err := first.Process.Signal(syscall.SIGTERM)
	if err != nil {
		t.Fatal(err)
	}
	codes := make(chan int, 1)
	stderr := startRivalRun(t, url, codes, "-E", "0", "-c",
		`[ -e `+gone+` ] || exit 1; [ "$PERMITD_FENCE" -gt `+strings.TrimSpace(fence)+` ] || exit 2; exit 42`)
	testenv.AwaitText(t, `the key "v42" is in use by first`, stderr.String)

	_ = input.Close()

	awaitEnd(t, first)
	got := testenv.Receive(t, "the second run ends", codes)
	if got != 42 {
		t.Errorf("got the exit code %d, want 42 "+
			"(0: the command did not run, 1: it ran too early, 2: its fence is no larger)", got)
	}
}

// Jenkins and GitLab's Docker executor signal every process of a step, children first. So the script has begun its
// rollback when run gets its own SIGTERM.
func TestARollbackOutlastsACancelOfEveryProcessOnlyInMixedMode(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const deploy = `trap 'trap : TERM; sh rollback; exit 1' TERM
echo $$ > script.pid
echo $PPID > supervisor.pid
sh -c 'echo $$ > work.pid; exec sleep 600'`
	// With SIGTERM, run sends SIGCONT to all processes. That shows the rollback when the danger is over.
	const rollback = `trap 'echo done >> log; exit' CONT
echo begun >> log
while [ -e rollback ]; do sleep 0.05; done`
	for mode, want := range map[string]string{"mixed": "begun\ndone\n", "all": "begun\n"} {
		t.Run(mode, func(t *testing.T) {
			j := newTestJob(t, url, "--kill-mode", mode, "--", "sh", "deploy")
			j.writeFile("deploy", deploy)
			j.writeFile("rollback", rollback)
			j.start(false)
			work := j.awaitFile("work.pid")

			// The script's trap waits for its child, so this order has the effect of signalling both in one instant.
			j.must(syscall.Kill(j.awaitFile("script.pid"), syscall.SIGTERM))
			j.must(syscall.Kill(work, syscall.SIGTERM))
			j.awaitFile("log")
			j.must(syscall.Kill(j.awaitFile("supervisor.pid"), syscall.SIGTERM))
			j.must(j.Process.Signal(syscall.SIGTERM))
			awaitEnd(t, j.Cmd)

			log, err := os.ReadFile(filepath.Join(j.Dir, "log"))
			j.must(err)
			expectEqual(t, "the log of the rollback", string(log), want)
		})
	}
}
