package main

import (
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// This file compares permitd's Java client with Redisson on a Redis that Sentinel fails over.

// startSentinels starts a master and two replicas with fsync, and three Sentinels that declare the master down
// after 1 s of silence. It returns the master, and the Sentinels' URLs separated by commas.
func (b *bench) startSentinels() (master *redistest.Server, urls string) {
	master = redistest.Start(b, fsync...)
	for range 2 {
		replica := redistest.Start(b, append([]string{"--replicaof", "127.0.0.1 " + master.Port()}, fsync...)...)
		replica.Await("master_link_status:up", "INFO")
	}
	var list []string
	for _, sentinel := range redistest.StartSentinels(b, master, "sentinel down-after-milliseconds main 1000") {
		sentinel.Await("slaves=2,sentinels=3", "INFO")
		list = append(list, "redis://"+sentinel.Addr)
	}
	return master, strings.Join(list, ",")
}

// besideSentinel compares how many pairs (an acquire and its release) the two clients make a second, without a failure.
func (b *bench) besideSentinel() {
	startDriver := b.javaDriver(javaLoad{callers: callers, semaphores: callers, permits: 1})
	_, sentinels := b.startSentinels()
	server := b.startServer(b.startNodes(fsync...)...)
	ours, theirs := b.alternate(startDriver(server.url), startDriver(sentinels))
	b.report(ours.rate()/theirs.rate(), "x Redisson")
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s", ours.rate(), theirs.rate())
}

// besideSentinelPause compares how long grants stop when a permitd server is killed, and when Redisson's master is.
func (b *bench) besideSentinelPause() {
	// A failed call may leak a permit. With 100 permits, that does not block the caller and lengthen its pause.
	startDriver := b.javaDriver(javaLoad{callers: 1, semaphores: 1, permits: 100})
	servers := b.threeServers(b.startNodes(fsync...))
	urls := servers[0].url + "," + servers[1].url + "," + servers[2].url
	ours, ourErrors := b.javaPause(startDriver(urls), func() { servers[0].end(syscall.SIGKILL) })
	master, sentinels := b.startSentinels()
	theirs, theirErrors := b.javaPause(startDriver(sentinels), master.Kill)
	b.report(ours/theirs, "x Redisson")
	b.atMost(0, float64(ourErrors), "errors")
	b.note = fmt.Sprintf("%.2f s beside %.2f s and %d errors", ours, theirs, theirErrors)
}

// javaPause calls kill while the Java process d acquires and releases. It returns the longest time between grants,
// and the number of errors that d saw.
func (b *bench) javaPause(d *driver, kill func()) (seconds float64, errors int) {
	const length = 20 * time.Second
	_, err := fmt.Fprintln(d.in, "pause", length.Milliseconds())
	b.check(err)
	time.Sleep(time.Second)
	kill()
	_, err = fmt.Fscanln(d.out, &seconds, &errors)
	b.check(err)
	return seconds, errors
}
