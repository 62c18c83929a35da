package main

import (
	"context"
	"crypto/tls"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// process is a child process, usually a permitd. For the checkout, the benchmark's own executable acts as permitd.
type process struct {
	*exec.Cmd
	program string
	// source is the directory of a release, or "" for the checkout.
	source string
	url    string
	args   []string
	// env is added to the environment that the process inherits.
	env []string
	// tls configures its clients. It is nil if the process serves plain HTTP.
	tls *tls.Config
}

func (p *process) config(token string) client.Config {
	return client.Config{URL: p.url, TLS: p.tls, Token: token}
}

// startServer starts the checkout's server on these Redis nodes, or on the embedded store if there are none.
func (b *bench) startServer(redis ...string) *process { return b.run("serve", b.storeFlags(redis)...) }

// startBaseline is like startServer, but starts the last release.
func (b *bench) startBaseline(redis ...string) *process {
	program, err := baseline.Program()
	b.check(err)
	source, err := baseline.Source()
	b.check(err)
	return b.launch(&process{program: program, source: source}, "serve", b.storeFlags(redis))
}

func (b *bench) storeFlags(redis []string) []string {
	if len(redis) == 0 {
		return []string{"--data", b.TempDir()}
	}
	return []string{"--redis", strings.Join(redis, ",")}
}

// run starts the checkout's subcommand "serve" or "proxy" on a free port, and waits until it is ready.
func (b *bench) run(subcommand string, args ...string) *process {
	return b.launch(&process{program: os.Args[0]}, subcommand, args)
}

func (b *bench) launch(p *process, subcommand string, args []string) *process {
	return b.launchAt(p, testenv.Address(b), subcommand, args)
}

func (b *bench) launchAt(p *process, addr, subcommand string, args []string) *process {
	p.url = "http://" + addr
	p.args = append([]string{subcommand, "--listen", addr}, args...)
	if p.tls != nil {
		p.url = "https://" + addr
	}
	b.Cleanup(func() { p.end(syscall.SIGKILL) })
	b.start(p)
	return p
}

// start starts or restarts p, and waits until it is ready.
func (b *bench) start(p *process) {
	p.Cmd = exec.Command(p.program, p.args...)
	p.Env = append(os.Environ(), p.env...)
	_, err := p.StdinPipe() // The pipe closes when this program exits: see endWithParent.
	b.check(err)
	b.check(p.Start())
	c := b.clientOf(p, "")
	ready := func() error { return c.Ready(context.Background()) }
	if p.args[0] == "proxy" { // A proxy passes /readyz to its upstream, whose answer the client would not accept.
		ready = func() error { return getOK(p.url + "/readyz") }
	}
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		err := ready()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			b.check(err)
		}
	}
}

// endWithParent ends this process when the one that started it has gone, however that ended.
func endWithParent() {
	_, _ = io.Copy(io.Discard, os.Stdin) // This blocks until the parent's end of the pipe is closed.
	os.Exit(1)
}

func (p *process) end(with syscall.Signal) {
	_ = p.Process.Signal(with) // The process may have ended already.
	_ = p.Wait()
}

// resident is the memory of a process in bytes, as Linux counts it.
func (b *bench) resident(p *process) int { return int(b.statusOf(p.Process.Pid).VmRSS) }

func (b *bench) statusOf(pid int) procfs.ProcStatus {
	proc, err := procfs.NewProc(pid)
	b.check(err)
	status, err := proc.NewStatus()
	b.check(err)
	return status
}

// cpu is the time that a process has run, in user and kernel mode.
func (b *bench) cpu(pid int) time.Duration {
	proc, err := procfs.NewProc(pid)
	b.check(err)
	stat, err := proc.Stat()
	b.check(err)
	return time.Duration(stat.CPUTime() * float64(time.Second))
}

func (b *bench) client(url string) *client.Client { return b.clientOf(&process{url: url}, "") }

func (b *bench) clientOf(p *process, token string) *client.Client {
	c, err := client.New(p.config(token))
	b.check(err)
	b.Cleanup(c.Close)
	return c
}
