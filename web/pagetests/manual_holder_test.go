package pagetests

import (
	"strings"
	"syscall"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests take hold.py through failures of its server.

const holderPage = "../docs/channel.md"

// startHolder runs hold.py in the background, with the given TTL. It works until the file "finish" exists, and writes
// its work's end and the server's messages to hold.log.
func startHolder(r *manualRunner, ttl string) {
	const work = `try:
        while not os.path.exists("finish"): await asyncio.sleep(0.05)
    finally: print("work ended")`
	const receive = "async for text in ws:"
	r.save(holderPage, "hold.py", "import asyncio", "import os, asyncio", "await asyncio.sleep(1)", work,
		`"30s"`, `"`+ttl+`"`, receive, receive+"\n                    print(text)",
		"await asyncio.sleep(0.2)", `print("leaving", url); await asyncio.sleep(0.2)`)
	r.mustRun(0, "python -u hold.py >>hold.log 2>&1 &")
}

// awaitHolderLog waits until hold.log has a text, and then empties that file.
func awaitHolderLog(r *manualRunner, text string) {
	r.t.Helper()
	r.mustRun(0, "until grep -qs '"+text+"' hold.log; do sleep 0.1; done; : >hold.log")
}

func TestThePythonHolderSurvivesARestartAKillAndAFreeze(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	r.mustRun(0, "lease=$(permitd acquire exports=5 --limit 5 --ttl 1h)")
	startHolder(r, "10m")
	awaitHolderLog(r, `"waiting"`)
	r.serve("permitd serve")
	r.mustRun(0, `permitd release "$lease"`)
	awaitHolderLog(r, "exporting")
	const listLeases = "permitd ps | cut -f 2"
	want := r.mustRun(0, listLeases)

	r.serve("permitd serve")
	awaitHolderLog(r, `"granted"`)

	testenv.NoError(t, r.server.Process.Kill())
	_ = r.server.Wait() // It reports the kill.
	r.server = nil
	r.serve("permitd serve")
	awaitHolderLog(r, `"granted"`)

	testenv.NoError(t, r.server.Process.Signal(syscall.SIGSTOP))
	awaitHolderLog(r, "leaving")
	testenv.NoError(t, r.server.Process.Signal(syscall.SIGCONT))
	awaitHolderLog(r, `"granted"`)

	if got := r.mustRun(0, listLeases); got != want {
		t.Errorf("got the leases %q, want still %q", got, want)
	}

	// The work ends without a connection, so the release must go over the next one.
	r.stopServer()
	r.run("touch finish; until grep -q 'work ended' hold.log; do sleep 0.1; done")
	r.serve("permitd serve")
	if got := r.mustRun(0, "wait $! && "+listLeases); got != "" {
		t.Errorf("after the work, got %q, want no lease", got)
	}
}

func TestThePythonHolderStopsItsWorkWhenItsValidityEnds(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	startHolder(r, "5s")
	awaitHolderLog(r, "exporting")

	testenv.NoError(t, r.server.Process.Signal(syscall.SIGSTOP))
	got := r.mustRun(0, "! wait $! && cat hold.log")
	testenv.NoError(t, r.server.Process.Signal(syscall.SIGCONT))

	const want = "work ended\nError: the lease was not renewed in time"
	if !strings.HasSuffix(got, want) || strings.Contains(got, "Traceback") {
		t.Errorf("got %q, want it to end with %q, without a traceback", got, want)
	}
}

// The holder must neither treat an OSError of its work as a failed connection, nor leave the lease to its grace.
func TestThePythonHolderReleasesAfterAnException(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	r.save(holderPage, "hold.py", "await asyncio.sleep(1)", `raise OSError("disk full")`, `"30s"`, `"10m"`)

	printed := r.mustRun(0, "! python hold.py 2>&1")

	if !strings.Contains(printed, "OSError: disk full") {
		t.Errorf("got %q, want the exception", printed)
	}
	if got := r.mustRun(0, "permitd ps | cut -f 2"); got != "" {
		t.Errorf("after the exception, got %q, want no lease", got)
	}
}
