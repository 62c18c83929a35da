package redisnode

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/quorum"
)

// A managed service fails over by moving an address to the promoted replica. The old primary may stay writable and
// connected, so the leader would go on there while a restarted replica is elected on the new one. This file makes all
// replicas follow the address, and keeps them from trusting the old primary if the address moves back.

const (
	// probeEvery is how often a new connection finds out which server has the address.
	probeEvery = 2 * time.Second
	// confirmProbeMax is how long that may take before a vote is confirmed. It is under half of an election's step.
	confirmProbeMax = 400 * time.Millisecond
	// trailMax is how many of the servers that had the address are remembered.
	trailMax = 16
)

var errAddressMoved = errors.New("its address now leads to another primary")

// watchAddress ends the connection when its address has moved.
func (c *conn) watchAddress(ctx context.Context) {
	for sleep(ctx, probeEvery) {
		if c.addressMoved(ctx, lookupMax) {
			c.obsolete.Store(&errAddressMoved)
			return
		}
	}
}

// addressMoved reports that a new connection reaches another primary within the limit. An error or a replica proves
// nothing: the server may be full, the password may have changed, or a balancer may also lead to the replicas.
func (c *conn) addressMoved(ctx context.Context, limit time.Duration) bool {
	if c.node.mode != standalone || !c.node.mayMove.Load() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var info map[string]string
	err := c.node.query(ctx, c.addr, c.node.login, func(client *redis.Client) error {
		text, err := client.Info(ctx).Result()
		info = parseInfo(text)
		return err
	})
	return err == nil && info["role"] == "master" && info["run_id"] != c.id
}

// leave returns why the connection ends. If the address has moved, it first puts the old primary out. A replica that
// learns of the move later then waits for the leader, instead of being elected there.
func (c *conn) leave(ctx context.Context, why error) error {
	if errors.Is(why, errAddressMoved) {
		_ = c.putOut(ctx) // If this fails, distrustIfOutdated makes up for it.
	}
	return why
}

// putOut makes the server a node that lost data, for all replicas. Unlike HSET, HDEL also works at maxmemory.
func (c *conn) putOut(ctx context.Context) error {
	defer c.closeAfter(ctx)()
	return explain(c.redis.HDel(ctx, c.node.state, ".fields").Err())
}

// trail remembers which servers have been the node.
type trail struct {
	mu   sync.Mutex
	runs []string    // runs has what server.run returned for them, the present one last.
	last quorum.Last // last is the newest batch of the present one.
}

// distrustIfOutdated puts a server out that has not been the node all the time. Such a server has forgotten nothing,
// but lacks what was committed on the other one. It shows by having had the address before, or by an older batch.
func (c *conn) distrustIfOutdated(ctx context.Context, record quorum.Record) (quorum.Record, error) {
	t := c.node.trail
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.runs) == 0 || t.runs[len(t.runs)-1] != c.run {
		outdated := slices.Contains(t.runs, c.run) || record.Last.Compare(t.last) < 0
		if outdated && record.Remembers {
			if err := c.putOut(ctx); err != nil {
				return quorum.Record{}, err
			}
			record.Remembers = false
		}
		t.runs = append(t.runs[max(0, len(t.runs)+1-trailMax):], c.run)
	}
	t.last = record.Last
	return record, nil
}
