package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/client"
)

// In watchRows, each page has a connection to a follower, and watches a lock of its own, as in the manual's editor.
var watchRows = []row{
	{"watches", "300 idle watches through a follower: added CPU of both servers", (*bench).idleWatches},
	{"watches3000", "the same with 3,000 whose leases are renewed, and the slowest change", (*bench).renewedWatches},
	{"watchhuge", "the slowest change of 300 watches, beside one of a huge, busy semaphore", (*bench).hugeWatch},
}

// watchedLocks is a cluster of two servers with locks that are held.
type watchedLocks struct {
	*bench
	leader, follower *process
	count            int
	// delays gets the time that each change of measureDelays took to reach its page.
	delays chan time.Duration
}

func (b *bench) holdLocks(count int, ttl time.Duration) *watchedLocks {
	nodes := b.startNodes()
	l := &watchedLocks{bench: b, count: count, delays: make(chan time.Duration, count)}
	l.leader = b.startServer(nodes...)
	l.follower = b.startServer(nodes...)
	c := b.client(l.follower.url)
	inParallel(count, callers, func(i int) {
		_, err := c.Acquire(context.Background(), fmt.Sprint("lock", i), client.Request{Limit: 1, TTL: ttl})
		b.check(err)
	})
	return l
}

func (l *watchedLocks) openPages() {
	inParallel(l.count, callers, func(i int) { l.openPage(fmt.Sprint("lock", i)) })
}

// openPage watches a semaphore, and returns when its first state has come.
func (l *watchedLocks) openPage(name string) {
	dialer := websocket.Dialer{Subprotocols: []string{"permitd.v1", "permitd.revoke"}}
	conn, _, err := dialer.Dial("ws"+strings.TrimPrefix(l.follower.url, "http")+"/v1/ws", nil)
	l.check(err)
	l.Cleanup(func() { _ = conn.Close() })
	l.check(conn.WriteJSON(map[string]string{"type": "watch", "ref": "w", "topic": "semaphore:" + name}))
	var state struct {
		Semaphores []struct{ Definition struct{ Description string } }
	}
	for state.Semaphores == nil {
		l.check(conn.ReadJSON(&state))
	}
	go func() {
		reported := false
		for conn.ReadJSON(&state) == nil {
			changedAt, err := time.Parse(time.RFC3339Nano, state.Semaphores[0].Definition.Description)
			if err == nil && !reported {
				l.delays <- time.Since(changedAt)
				reported = true
			}
		}
	}()
}

// addedCores opens the pages, and returns how many more cores both servers use with them than without.
func (l *watchedLocks) addedCores(length time.Duration) float64 {
	used := func() time.Duration { return l.cpu(l.leader.Process.Pid) + l.cpu(l.follower.Process.Pid) }
	cores := func() float64 {
		before := used()
		time.Sleep(length)
		return float64(used()-before) / float64(length)
	}
	without := cores()
	l.openPages()
	return cores() - without
}

// measureDelays writes the present time into the descriptions of 300 locks, spread over length. It returns the seconds
// until their pages knew.
func (l *watchedLocks) measureDelays(length time.Duration) (mean, slowest float64) {
	const changes = 300
	c := l.client(l.leader.url)
	for i := range changes {
		definition := client.Definition{Limit: 1, Description: time.Now().Format(time.RFC3339Nano)}
		_, err := c.Put(context.Background(), fmt.Sprint("lock", i), definition, 0)
		l.check(err)
		time.Sleep(length / changes)
	}
	for range changes {
		delay := (<-l.delays).Seconds()
		mean += delay / changes
		slowest = max(slowest, delay)
	}
	return mean, slowest
}

func (b *bench) idleWatches() {
	b.atMost(0.033, b.holdLocks(300, time.Hour).addedCores(b.length/3), "cores")
}

func (b *bench) renewedWatches() {
	locks := b.holdLocks(3000, usualTTL)
	b.checkTime(0.33, locks.addedCores(renewalCycle), "cores")
	mean, slowest := locks.measureDelays(renewalCycle)
	b.checkTime(0.5, slowest, "s")
	b.note = fmt.Sprintf("a change takes %.2f s on average", mean)
}

func (b *bench) hugeWatch() {
	locks := b.holdLocks(300, time.Hour)
	huge := client.Definition{Limit: 1, ShareBy: "tenant", Limits: &client.Limits{}}
	huge.ShareBudgets = map[string]map[string]client.Budget{}
	// A budget that refills makes the semaphore differ at every poll.
	huge.Budgets = map[string]client.Budget{}
	for i := range 8 {
		huge.Budgets[fmt.Sprint("budget", i)] = client.Budget{Rate: "100/1s", Burst: 1_000_000}
	}
	for i := range 1000 {
		huge.ShareBudgets[fmt.Sprint("tenant", i)] = huge.Budgets
	}
	c := b.client(locks.leader.url)
	_, err := c.Put(context.Background(), "huge", huge, 0)
	b.check(err)
	_, err = c.Acquire(context.Background(), "huge", client.Request{
		Cost:       map[string]int64{"budget0": 1_000_000},
		Attributes: map[string]string{"tenant": "tenant0"},
	})
	b.check(err)
	locks.openPages()
	locks.openPage("huge")

	mean, slowest := locks.measureDelays(b.length / 2)
	b.checkTime(0.5, slowest, "s")
	b.note = fmt.Sprintf("a change takes %.2f s on average", mean)
}
