package conformance

// This file runs the actors that are programs. Starting a JVM or an interpreter takes more CPU than a scenario does, so
// a process that has passed one scenario is reset and takes another.

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// actorProcess is an actor that speaks over stdin and stdout.
type actorProcess struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	eof chan struct{} // closed after the last event

	mu   sync.Mutex
	user *actor // nil while it is idle
}

// idleProcesses wait for a scenario.
var idleProcesses = struct {
	sync.Mutex
	byCommand map[string][]*actorProcess
}{byCommand: map[string][]*actorProcess{}}

// newProcess is an env for a starter that changes nothing, except that the process has run no other scenario.
const newProcess = "NEW_PROCESS=1"

func program(name string, args ...string) starter {
	return func(t *testing.T, env ...string) *actor {
		testenv.Need(t, name)
		return process(t, env, name, args...)
	}
}

func environment(more ...string) []string {
	return slices.Concat(os.Environ(), []string{
		"PYTHONPATH=../../clients/python", "PYTHONDONTWRITEBYTECODE=1", "GORACE=atexit_sleep_ms=0",
		"DENO_NO_UPDATE_CHECK=1", "DO_NOT_TRACK=1",
	}, more)
}

// process returns an actor in a process that no other test uses meanwhile. With an env, that process is a new one, and
// is not used again.
func process(t *testing.T, env []string, name string, args ...string) *actor {
	t.Helper()
	a := newActor(t)
	command := strings.Join(append([]string{name}, args...), " ")
	var p *actorProcess
	if env == nil {
		p = takeIdle(command)
	}
	if p == nil {
		p = startProcess(a, env, name, args)
	}
	p.serve(a)
	a.do = sendTo(t, p.in)
	reused := false
	if env == nil {
		a.finish = func() {
			a.ask(order{Do: "reset"}).expect("closed")
			p.serve(nil)
			putIdle(command, p)
			reused = true
		}
	}
	t.Cleanup(func() {
		if reused {
			return
		}
		if err := p.stop(); err != nil {
			t.Error(err)
		}
	})
	return a
}

// sendTo returns a function that writes orders.
func sendTo(t *testing.T, in io.Writer) func(order) {
	return func(o order) {
		if err := json.NewEncoder(in).Encode(o); err != nil {
			t.Error(err)
		}
	}
}

func startProcess(a *actor, env []string, name string, args []string) *actorProcess {
	p := &actorProcess{cmd: exec.Command(name, args...), eof: make(chan struct{}), user: a}
	p.cmd.Env = environment(env...)
	p.cmd.Stderr = p
	p.in = must(p.cmd.StdinPipe())
	out := must(p.cmd.StdoutPipe())
	if err := p.cmd.Start(); err != nil {
		a.t.Fatalf("make tools installs what is missing: %v", err)
	}
	go func() {
		defer close(p.eof)
		for lines := eventLines(out); lines.Scan(); {
			p.withUser(func(a *actor) { a.read(lines.Bytes()) })
		}
	}()
	return p
}

// serve sends the events and the log to another actor from now on.
func (p *actorProcess) serve(a *actor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.user = a
}

func (p *actorProcess) withUser(do func(*actor)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.user != nil {
		do(p.user)
	}
}

// Write takes the log of the process.
func (p *actorProcess) Write(text []byte) (int, error) {
	p.withUser(func(a *actor) { _, _ = io.MultiWriter(a, a.t.Output()).Write(text) })
	return len(text), nil
}

// stop ends the orders, upon which the process must exit with 0.
func (p *actorProcess) stop() error {
	defer time.AfterFunc(waitTimeout, func() { _ = p.cmd.Process.Kill() }).Stop()
	_ = p.in.Close()
	<-p.eof
	if err := p.cmd.Wait(); err != nil {
		return fmt.Errorf("%v: %w", p.cmd, err)
	}
	return nil
}

func takeIdle(command string) *actorProcess {
	idleProcesses.Lock()
	defer idleProcesses.Unlock()
	idle := idleProcesses.byCommand[command]
	if len(idle) == 0 {
		return nil
	}
	idleProcesses.byCommand[command] = idle[1:]
	return idle[0]
}

func putIdle(command string, p *actorProcess) {
	idleProcesses.Lock()
	defer idleProcesses.Unlock()
	idleProcesses.byCommand[command] = append(idleProcesses.byCommand[command], p)
}

// stopIdleProcesses is called after the last test.
func stopIdleProcesses() (err error) {
	for _, idle := range idleProcesses.byCommand {
		for _, p := range idle {
			err = errors.Join(err, p.stop())
		}
	}
	return err
}
