package chaos

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/command"
)

var serverProgram = flag.String("program", "", "the absolute path of a permitd to test (default: this tree)")

// TestMain makes this program a permitd, too.
func TestMain(m *testing.M) {
	policies.CompileChild()
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin) // ends with the test, however that ends
			os.Exit(1)
		}()
		os.Exit(command.Run(context.Background(), os.Args[1:], nil, os.Stdout, os.Stderr))
	}
	if len(os.Args) > 1 && os.Args[1] == "run" {
		os.Exit(command.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
	}
	os.Exit(m.Run())
}

// replica is a permitd process, and those that take its place.
type replica struct {
	w      *world
	name   string
	addr   string
	args   []string
	log    string         // a file
	client *client.Client // connects directly
	front  string         // the address that leads here over the way of clients
	remote *client.Client // connects to front

	advertise string // advertise is the address at which the other replicas reach this one.

	starts  int
	process *exec.Cmd
	life    io.Closer // its standard input
}

// newReplica makes a replica whose nodes have these URLs.
func (w *world) newReplica(i int, urls ...string) *replica {
	addr := testenv.Address(w.t)
	r := &replica{w: w, addr: addr, name: fmt.Sprintf("replica%d", i)}
	r.log = filepath.Join(w.dir, r.name+".log")
	r.advertise = addr // a way accepts connections even when the replica is dead, so the first has none
	if i > 0 {
		others := w.newWay("others-"+r.name, addr)
		r.advertise = w.entrance(func([]byte) *way { return others })
	}
	r.args = []string{"serve", "--listen", addr, "--redis", strings.Join(urls, ","), "--advertise", r.advertise}
	w.t.Cleanup(func() { r.end(syscall.SIGKILL) })
	clients := w.newWay(fromClients+r.name, addr)
	r.front = w.entrance(func([]byte) *way { return clients })
	r.client, r.remote = w.newClient(addr), w.newClient(r.front)
	return r
}

func (r *replica) start() {
	log, err := os.OpenFile(r.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		r.w.t.Error(err)
		return
	}
	defer func() { _ = log.Close() }()
	program := cmp.Or(*serverProgram, os.Args[0])
	r.starts++
	if *mixed && r.starts%2 == 1 {
		if program, err = released.Last.Program(); err != nil {
			r.w.t.Error(err)
		}
	}
	r.process = exec.Command(program, r.args...)
	r.process.Stdout, r.process.Stderr = log, log
	r.life, err = r.process.StdinPipe()
	if err == nil {
		err = r.process.Start()
	}
	if err != nil {
		r.w.t.Error(err)
	}
}

// end sends a signal and waits for the end of the process.
func (r *replica) end(with syscall.Signal) {
	defer time.AfterFunc(recoveryTimeout, func() {
		r.w.t.Errorf("%s goes on %v after the signal %v", r.name, recoveryTimeout, with)
		r.signal(syscall.SIGQUIT) // it logs what it does
	}).Stop()
	r.signal(with)
	_ = r.process.Wait() // a killed process ends with an error
}

func (r *replica) signal(s syscall.Signal) {
	_ = r.process.Process.Signal(s) // it may have ended
}
