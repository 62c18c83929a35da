package main

import (
	"context"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/permitd/permitd/server/client"
)

// policyFailover tells how long an acquire takes at worst when the next leader has to compile a policy first.
func (b *bench) policyFailover() {
	addrs := b.startNodes()
	servers := [2]*process{b.startServer(addrs...), b.startServer(addrs...)}
	b.bindGoPolicy(b.client(servers[0].url), "bench0")
	b.checkTime(3.5, b.failovers(servers, syscall.SIGKILL).quantile(1).Seconds(), "s")
}

// failovers sends signal to the current leader three times, and restarts that server each time. For each failover, it
// returns the longest time that a pair of acquire and release took through the other server.
func (b *bench) failovers(servers [2]*process, signal syscall.Signal) (pauses timings) {
	for range 3 {
		leader, other := servers[0], servers[1]
		if !b.leads(leader) {
			leader, other = other, leader
		}
		c := b.client(other.url)
		b.restPair(c, 0)
		b.check(leader.Process.Signal(signal))
		var took timings
		for began := time.Now(); !b.leads(other); {
			took.measure(func() { b.restPair(c, 0) })
			if time.Since(began) > 20*time.Second {
				b.Fatalf("bench: the leader goes on 20 s after %v", signal)
			}
		}
		took.measure(func() { b.restPair(c, 0) })
		pauses = append(pauses, took.quantile(1))
		leader.end(syscall.SIGKILL)
		b.start(leader)
	}
	return pauses
}

func (b *bench) leads(p *process) bool {
	answer, err := http.Get(p.url + "/leader")
	b.check(err)
	_ = answer.Body.Close()
	return answer.StatusCode == http.StatusOK
}

// bindGoPolicy declares a semaphore with a policy that is written in Go: a request weighs twice what it asks for.
func (b *bench) bindGoPolicy(c *client.Client, semaphore string) {
	path := filepath.Join(b.TempDir(), "gold.wasm")
	build := exec.Command("go", "build", "-buildmode=c-shared", "-ldflags=-s -w", "-o", path,
		"github.com/permitd/permitd/policies/guests/go/gold")
	build.Env = append(os.Environ(), "GOOS=wasip1", "GOARCH=wasm", "CGO_ENABLED=0")
	build.Stderr = os.Stderr
	b.check(build.Run())
	module, err := os.Open(path)
	b.check(err)
	defer func() { _ = module.Close() }()
	_, err = c.PutPolicy(context.Background(), "gold", module)
	b.check(err)
	definition := client.Definition{Limit: 2, Policy: &client.Binding{Name: "gold"}}
	_, err = c.Put(context.Background(), semaphore, definition, 0)
	b.check(err)
}
