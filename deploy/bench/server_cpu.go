package main

import (
	"fmt"
	"time"
)

// This file compares the server's CPU time for a call with the release's. One leader decides everything, so that time
// is the capacity of a cluster. It also varies less than a rate, which depends on the client and the disk too.

var cpuRows = []row{
	{"cpu-pair", "the server's CPU for a pair, 100 callers on one connection, fsync", func(b *bench) { b.serverCPU() }},
	{"cpu-consume", "the same for a consume that names its rate, as a web route does", func(b *bench) {
		b.serverCPU("-call=consume", "-request", `{"Rate":"1000000/m"}`)
	}},
	{"cpu-rest", "the same for a pair over REST, 50 connections", func(b *bench) {
		b.serverCPU("-call=rest", "-callers=50")
	}},
}

// agingCalls is how many calls a server gets before it is measured. A young server remembers few ended leases, so it
// has a smaller heap and faster lookups.
const agingCalls = 300_000

// serverCPU measures both servers with the Go client of their own version. args are flags of the driver.
func (b *bench) serverCPU(args ...string) {
	drivers := [2]*driver{
		b.goDriver(b.startServer(b.startNodes(fsync...)...), args...),
		b.goDriver(b.startBaseline(b.startNodes(fsync...)...), args...),
	}
	var aged [2]sample
	for min(aged[0].pairs, aged[1].pairs) < agingCalls {
		for i, d := range drivers {
			b.runTurn(d, time.Second, &aged[i])
		}
	}
	ours, old := b.alternate(drivers[0], drivers[1])
	b.checkTimeRegression(ours.used.server.Seconds()/ours.pairs, old.used.server.Seconds()/old.pairs)
	b.note = fmt.Sprintf("%.0f beside %.0f a second; CPU %s beside %s", ours.rate(), old.rate(), ours.cpu(), old.cpu())
}
