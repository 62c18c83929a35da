package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/permitd/permitd/server/client"
)

const connections = 50

// pair acquires and releases over REST.
func (b *bench) pair(c *client.Client, caller int) {
	g, err := c.Grant(context.Background(), "bench"+strconv.Itoa(caller), client.Request{Limit: 1})
	b.check(err)
	_, err = c.Release(context.Background(), g.Secret, 0)
	b.check(err)
}

// rest compares permitd on its embedded store with the release.
func (b *bench) rest() {
	b.keepsRate(b.versus(b.client(b.permitd().url), b.client(b.released().url)))
}

// follower compares a replica that does not lead with the one that does.
func (b *bench) follower() {
	addrs := b.redis()
	leader := b.client(b.permitd(addrs...).url)
	other := b.client(b.permitd(addrs...).url)
	forwarded, direct := b.versus(other, leader)
	b.report(forwarded/direct, "of the leader's own")
	b.keepsRate(forwarded/direct, b.releasedResult())
}

// versus returns the rates of two servers under the same load.
func (b *bench) versus(ours, best *client.Client) (one, other float64) {
	for range turns {
		one += rate(connections, b.length/turns/2, func(caller int) { b.pair(ours, caller) }) / turns
		other += rate(connections, b.length/turns/2, func(caller int) { b.pair(best, caller) }) / turns
	}
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s", one, other)
	return one, other
}
