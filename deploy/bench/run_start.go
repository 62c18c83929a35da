package main

import (
	"bufio"
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"syscall"
	"time"

	"github.com/permitd/permitd/server/client"
)

// runStart measures the time from the start of `permitd run` to the first output of its command. It does so on an idle
// machine and server, and then with 1,000 more processes on the machine and 10,000 other holders of the semaphore.
func (b *bench) runStart() {
	const processes, holders = 1000, 10_000
	// The benchmark's own executable links further packages, which would slow its start.
	program := b.TempDir() + "/permitd"
	b.command(b.inCheckout("."), "go", "build", "-buildvcs=false", "-o", program, ".")
	oldProgram := b.permitdProgram(true)
	server := b.startServer(b.startNodes()...)
	medians := func() (ours, old time.Duration) {
		var took [2]timings
		for range 5 * turns {
			took[0] = append(took[0], b.timeToCommand(program, server))
			took[1] = append(took[1], b.timeToCommand(oldProgram, server))
		}
		return took[0].quantile(0.5), took[1].quantile(0.5)
	}
	small, oldSmall := medians()

	c := b.client(server.url)
	inParallel(holders, callers, func(int) {
		_, err := c.Grant(context.Background(), "jobs", client.Request{Limit: runStartLimit, TTL: 10 * time.Minute})
		b.check(err)
	})
	for range processes {
		sleeper := exec.Command("sleep", "600")
		b.check(sleeper.Start())
		b.Cleanup(func() { (&process{Cmd: sleeper}).end(syscall.SIGKILL) })
	}
	large, oldLarge := medians()

	b.atMost(2, large.Seconds()/small.Seconds(), "x")
	b.checkTimeRegression(small.Seconds(), oldSmall.Seconds())
	b.note = fmt.Sprintf("%v beside %v; the release: %v beside %v", large, small, oldLarge, oldSmall)
}

const runStartLimit = 100_000

// timeToCommand runs one job to its end, and returns how long its first output took.
func (b *bench) timeToCommand(program string, server *process) time.Duration {
	run := exec.Command(program, "run", "jobs", "--limit", strconv.Itoa(runStartLimit), "--url", server.url, "--", "echo")
	out, err := run.StdoutPipe()
	b.check(err)
	began := time.Now()
	b.check(run.Start())
	_, err = bufio.NewReader(out).ReadString('\n')
	took := time.Since(began)
	b.check(err)
	b.check(run.Wait())
	return took
}
