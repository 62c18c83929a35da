package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/permitd/permitd/server/client"
)

// manyItems is how many waiters or balances the leader has while it is asked about them.
const manyItems = 100_000

// whyBesideListing measures how long `permitd why` delays other callers while the leader searches 100,000 waiters. It
// compares that with the delay from `permitd queue`, which lists 1,000 of them.
func (b *bench) whyBesideListing() {
	p := b.withLongQueue()
	c := b.client(p.url)
	const rounds = 61
	b.report(b.delayBesideLine(p, rounds, func() {
		answer, err := c.Why(context.Background(), "needle")
		b.check(err)
		if answer.Matches != 1 || answer.Items[0].Steps[0].Ahead != manyItems-1 {
			b.Fatalf("bench: a wrong explanation: %+v", answer)
		}
	}), "x")
}

// balancesBesideListing is like whyBesideListing, but searches the balances of 100,000 tenants for the lowest. It reads
// all pages as `permitd balances` does, and then has the server rank the balances as the console does.
func (b *bench) balancesBesideListing() {
	ctx := context.Background()
	p := b.withLongQueue()
	c := b.client(p.url)
	yearly := map[string]map[string]client.Budget{"*": {"tokens": {Rate: "1/366d", Burst: manyItems}}}
	_, err := c.Put(ctx, "plans", client.Definition{ShareBy: "tenant", Limits: &client.Limits{ShareBudgets: yearly}}, 0)
	b.check(err)
	inParallel(manyItems, callers, func(i int) {
		_, err := c.Consume(ctx, "plans", client.Request{
			Attributes: map[string]string{"tenant": fmt.Sprint(i)},
			Cost:       map[string]int64{"tokens": int64(i + 1)},
		})
		b.check(err)
	})
	const commandRounds, consoleRounds = 11, 31
	b.atMost(1, b.delayBesideLine(p, commandRounds, func() {
		listed := 0
		for _, err := range c.Balances(ctx, "plans", "") {
			b.check(err)
			listed++
		}
		if listed != manyItems {
			b.Fatalf("bench: %d balances were listed", listed)
		}
	}), "x for the command")
	b.atMost(1, b.delayBesideLine(p, consoleRounds, func() {
		answer, err := http.Get(p.url + "/v1/semaphores/plans/balances?sort=left&count=10")
		b.check(err)
		var page struct{ Items []client.ShareBalance }
		b.check(errors.Join(json.NewDecoder(answer.Body).Decode(&page), answer.Body.Close()))
		if len(page.Items) != 10 || page.Items[0].Share != fmt.Sprint(manyItems-1) {
			b.Fatalf("bench: a wrong ranking: %+v", page)
		}
	}), "x for the console")
}

// withLongQueue starts a server with 100,000 waiters for the semaphore bench. The last waiter is named the-needle.
func (b *bench) withLongQueue() *process {
	p := b.startServer()
	clients := make([]*client.Client, 20)
	for i := range clients {
		clients[i] = b.client(p.url)
	}
	request := func(holder string) client.Request {
		return client.Request{Limit: 1, Wait: time.Hour, TTL: time.Hour, Holder: holder}
	}
	b.check(enqueue(clients[0], "bench", request("holder")))
	inParallel(manyItems-1, callers, func(i int) {
		b.check(enqueue(clients[i%len(clients)], "bench", request(fmt.Sprint("job-", i))))
	})
	b.check(enqueue(clients[0], "bench", request("the-needle")))
	return p
}

// delayBesideLine returns the longest delay of a caller during work, divided by the longest delay while the queue is
// listed. Each round measures both delays, and the result is the ratio of their medians.
func (b *bench) delayBesideLine(p *process, rounds int, work func()) float64 {
	c, probe := b.client(p.url), b.client(p.url)
	var took time.Duration
	list := func() { // The listing lasts as long as the work took, since a longer run has a longer worst case.
		for began := time.Now(); time.Since(began) < took; {
			_, err := c.Waiters(context.Background(), "bench")
			b.check(err)
		}
	}
	var delays [2][]time.Duration
	for range rounds {
		began := time.Now()
		delays[0] = append(delays[0], b.longestDelay(probe, work))
		took = time.Since(began)
		delays[1] = append(delays[1], b.longestDelay(probe, list))
	}
	slices.Sort(delays[0])
	slices.Sort(delays[1])
	ours, line := delays[0][rounds/2], delays[1][rounds/2]
	b.note += fmt.Sprintf("%v beside %v, for work of %v. ",
		ours.Round(time.Microsecond), line.Round(time.Microsecond), took.Round(time.Millisecond))
	return float64(ours) / float64(line)
}

// longestDelay returns the longest that it took to read a semaphore during some work.
func (b *bench) longestDelay(probe *client.Client, work func()) (longest time.Duration) {
	working, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		work()
	}()
	for ; working.Err() == nil; time.Sleep(time.Millisecond) {
		began := time.Now()
		_, err := probe.Semaphore(context.Background(), "bench")
		b.check(err)
		longest = max(longest, time.Since(began))
	}
	return longest
}
