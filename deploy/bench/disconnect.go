package main

import (
	"context"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

// disconnect kills a `permitd run` once another client waits for its permit, and measures the time until that client
// gets the permit. os.Args[0] acts as permitd here: see main.
func (b *bench) disconnect() {
	p := b.startServer(b.startNodes(fsync...)...)
	next := b.client(p.url)
	var slowest time.Duration
	for range 20 {
		holder := exec.Command(os.Args[0], "run", "lock", "--limit=1", "--release-on-disconnect",
			"--url", p.url, "-c", "echo; sleep 60")
		out, err := holder.StdoutPipe()
		b.check(err)
		b.check(holder.Start())
		_, err = out.Read(make([]byte, 1)) // The job's echo shows that the holder has the permit.
		b.check(err)
		kill := sync.OnceValue(func() time.Time {
			at := time.Now()
			b.check(holder.Process.Kill())
			return at
		})
		request := client.Request{Waiting: func(client.Waiting) { kill() }}
		lease, err := next.Acquire(context.Background(), "lock", request)
		b.check(err)
		slowest = max(slowest, time.Since(kill())) // A repeated call of kill returns the time of the kill.
		b.check(lease.Release())
		_ = holder.Wait() // The error only says that the holder was killed.
	}
	b.checkTime(100, slowest.Seconds()*1000, "ms")
}
