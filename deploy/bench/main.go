// Command bench measures the numbers that permitd's design promises. Absolute numbers of a busy machine say little, so most are
// ratios to something simpler that does the same work in the same run:
//
//   - the control is a Go channel as a semaphore: fair, first come first served, in one process
//   - bare writes as much as the engine does through the same connections to the same kind of nodes, merges what queues up, and waits
//     for a quorum: see bare.go
//
// It starts its own redis-servers and permitd processes on free ports of 127.0.0.1, prints a line for each row, and fails where more
// permits were in use than there are.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/command"
)

// row is one of "Numbers to reach". Three Redis nodes, unless it says otherwise.
type row struct {
	name, what string
	measure    func(*bench)
}

var rows = append([]row{
	{"spread", "acquire and release through the engine, 100 callers, 100 semaphores", func(b *bench) { b.pairs(100, 1) }},
	{"single", "the same, one semaphore of limit 100", func(b *bench) { b.pairs(1, 100) }},
	{"lone", "a lone acquire through the engine, p50", (*bench).lone},
	{"few", "5 clients, 3 permits, 50 ms, lease channel", func(b *bench) {
		b.crowd(crowd{clients: 5, permits: 3, hold: 50 * time.Millisecond}, 1, 0.98, 4*time.Millisecond)
	}},
	{"many", "60 clients, 10 permits, 20 ms, lease channel", func(b *bench) {
		b.crowd(crowd{clients: 60, permits: 10, hold: 20 * time.Millisecond}, 1, 0.96, 8*time.Millisecond)
	}},
	{"many3", "the same, three replicas", func(b *bench) {
		b.crowd(crowd{clients: 60, permits: 10, hold: 20 * time.Millisecond}, 3, 0.96, 8*time.Millisecond)
	}},
	{"waiters", "100,000 waiters, 200 permits, 50 ms, engine", (*bench).waiters},
	{"handover", "release to next grant, lease channel, p50", (*bench).handover},
	{"rest", "acquire and release over REST, 50 connections, embedded store", (*bench).rest},
	{"follower", "the same through a replica that does not lead, three nodes", (*bench).follower},
	{"killed", "leader killed, to the next grant", func(b *bench) { b.failover(failover{signal: syscall.SIGKILL, within: 2500 * time.Millisecond}) }},
	{"stopped", "leader stopped, to the next grant", func(b *bench) { b.failover(failover{signal: syscall.SIGTERM, within: 300 * time.Millisecond}) }},
	{"leases", "leader of 100,000 leases killed, to the next grant", func(b *bench) {
		b.failover(failover{signal: syscall.SIGKILL, leases: 100_000, within: 3500 * time.Millisecond})
	}},
	{"bound", "leader killed, to the next grant that a Go policy weighs", func(b *bench) {
		b.failover(failover{signal: syscall.SIGKILL, policy: true, within: 3500 * time.Millisecond})
	}},
	{"idle", "10,000 idle holders, lease channel, memory of the server", (*bench).idle},
	{"policy", "a numeric policy, a call", (*bench).policy},
}, networkRows...)

func main() {
	policies.CompileChild()
	if len(os.Args) > 1 {
		switch os.Args[1] { // this program is its own permitd, and what that is compared with
		case "serve":
			go endWithParent()
			os.Exit(command.Run(context.Background(), os.Args[1:], nil, os.Stdout, os.Stderr))
		case "bare":
			go endWithParent()
			serveBare(os.Args[3], os.Args[4]) // after --listen
		}
	}
	length := flag.Duration("time", 10*time.Second, "how long to measure for each row")
	flag.Usage = usage
	flag.Parse()
	for _, name := range flag.Args() {
		if !slices.ContainsFunc(rows, func(r row) bool { return r.name == name }) {
			usage()
			os.Exit(2)
		}
	}
	for _, r := range rows {
		if flag.NArg() == 0 || slices.Contains(flag.Args(), r.name) {
			b := &bench{length: *length}
			r.measure(b)
			b.End()
			fmt.Printf("%-67s %s\n", r.what, b)
		}
	}
	if load, err := os.ReadFile("/proc/loadavg"); err == nil { // Linux
		fmt.Printf("%d cores, load %s\n", runtime.NumCPU(), strings.Join(strings.Fields(string(load))[:3], " "))
	}
}

func usage() {
	fmt.Fprintln(os.Stderr, "usage: bench [-time 10s] [row…]")
	for _, r := range rows {
		fmt.Fprintf(os.Stderr, "  %-9s %s\n", r.name, r.what)
	}
}

// bench is one row that is being measured, and what it has started. Whatever fails ends the program.
type bench struct {
	redistest.Main
	length time.Duration
	got    []string
	bars   []string
	missed bool
	note   string // absolute numbers, for people
}

func (b *bench) atLeast(bar, got float64, unit string) { b.compare(">=", bar, got, unit, got >= bar) }

func (b *bench) atMost(bar, got float64, unit string) { b.compare("<=", bar, got, unit, got <= bar) }

func (b *bench) compare(sign string, bar, got float64, unit string, met bool) {
	b.got = append(b.got, fmt.Sprintf("%.2f %s", got, unit))
	b.bars = append(b.bars, fmt.Sprintf("%s %v", sign, bar))
	b.missed = b.missed || !met
}

func (b *bench) check(err error) {
	if err != nil {
		b.Fatalf("bench: %v", err)
	}
}

func (b *bench) String() string {
	verdict := "met"
	if b.missed {
		verdict = "MISSED"
	}
	return fmt.Sprintf("%-42s bar %-14s %-7s %s", strings.Join(b.got, ", "), strings.Join(b.bars, ", "), verdict, b.note)
}
