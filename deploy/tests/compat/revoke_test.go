package compat

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

// refusesFinally starts a program that waits for the paused semaphore "closed", and revokes its request. The program
// must fail with the reason; one that asked again would wait on.
func refusesFinally(t *testing.T, url string, program ...string) {
	t.Helper()
	s := &server{t: t, url: url}
	s.request("PUT "+semaphores+"closed", "limit=1&paused=true")
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	var out strings.Builder
	cmd := exec.CommandContext(ctx, program[0], program[1:]...)
	cmd.Stdout, cmd.Stderr = &out, &out
	testenv.NoError(t, cmd.Start())
	id := testenv.Await(t, program[0]+" waits", func() (document, bool) {
		waiters := s.expect(200, "GET "+semaphores+"closed/waiters", "")
		return waiters, waiters["items.0.id"] != nil
	}).text("items.0.id")
	s.expect(200, "POST "+semaphores+"closed/leases/"+id+"/revoke", "reason=too large")
	if err := cmd.Wait(); err == nil || ctx.Err() != nil || !strings.Contains(out.String(), "too large") {
		t.Errorf("%q ended with %v (timeout: %v), want it to fail in time with the reason \"too large\":\n%s",
			program, err, ctx.Err(), &out)
	}
	s.expect(200, "GET "+semaphores+"closed", "").has(t, "status.waiting=0")
}

func TestTheLastReleasesClientsGiveUpWhenTheirWaiterIsRevoked(t *testing.T) {
	t.Parallel()
	testenv.Need(t, tools+"python", "node")
	const python = "import sys; sys.path.insert(0, sys.argv[2]); import permitd; " +
		"permitd.Client(sys.argv[1]).acquire('closed')"
	const node = `const {Permitd} = await import(process.argv[2]); await new Permitd(process.argv[1]).acquire("closed")`
	source, program := released.Last.NeedSource(t), released.Last.NeedProgram(t)
	url := start(t, current, "--data=:memory:").url

	// The command run uses the Go client over the lease channel, and acquire uses REST.
	refusesFinally(t, url, program, "run", "--url", url, "closed", "--", "true")
	refusesFinally(t, url, program, "acquire", "--url", url, "closed", "--wait=5m")
	refusesFinally(t, url, tools+"python", "-B", "-c", python, url, filepath.Join(source, "deploy/clients/python"))
	refusesFinally(t, url, "node", "--input-type=module", "-e", node, url,
		filepath.Join(source, "web/static/permitd.js"))
}
