package main

import (
	"fmt"

	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// This file compares permitd's Java client with Redisson, when each has one Redis of the kind that providers manage.

// startOneRedis starts a primary with the default settings of Redis, and a replica. failOver kills the primary, and
// gives its address to the replica.
func (b *bench) startOneRedis() (addr string, failOver func()) {
	const snapshots = "3600 1 300 100 60 10000" // Package redistest turns this default off.
	primary := redistest.Start(b, "--save", snapshots)
	replica := redistest.Start(b, "--save", snapshots, "--replicaof", "127.0.0.1 "+primary.Port())
	replica.Await("master_link_status:up", "INFO")
	return primary.Addr, func() {
		primary.Kill()
		replica.Do("REPLICAOF", "NO", "ONE")
		replica.Do("CONFIG", "SET", "port", primary.Port())
	}
}

func (b *bench) onOneRedis() {
	start := b.javaDriver(javaLoad{callers: callers, semaphores: callers, permits: 1})
	ourRedis, _ := b.startOneRedis()
	theirRedis, _ := b.startOneRedis()
	ours, theirs := b.alternate(start(b.startServer(ourRedis).url), start("redis://"+theirRedis))
	b.report(ours.rate()/theirs.rate(), "x Redisson")
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s", ours.rate(), theirs.rate())
}

func (b *bench) oneRedisFailover() {
	// A failed call may leak a permit. With 100 permits, that does not block the caller and lengthen its pause.
	start := b.javaDriver(javaLoad{callers: 1, semaphores: 1, permits: 100})
	addr, failOver := b.startOneRedis()
	ours, ourErrors := b.javaPause(start(b.startServer(addr).url+","+b.startServer(addr).url), failOver)
	addr, failOver = b.startOneRedis()
	theirs, theirErrors := b.javaPause(start("redis://"+addr), failOver)
	b.report(ours/theirs, "x Redisson")
	b.atMost(0, float64(ourErrors), "errors")
	b.note = fmt.Sprintf("%.2f s beside %.2f s and %d errors", ours, theirs, theirErrors)
}
