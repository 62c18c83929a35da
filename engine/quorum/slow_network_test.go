package quorum_test

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine/internal/bulk"
	"github.com/permitd/permitd/engine/quorum"
)

// This file has a network in which a message takes as long as its bytes need.

// These sizes in bytes are about those of Redis.
const (
	connectBytes = 12_000 // connectBytes is mostly the scripts.
	recordBytes  = 5_500  // recordBytes is mostly the answer to INFO.
	callBytes    = 200    // callBytes is a request or an answer without its entries.
	packetBytes  = 1_500
)

// stepBytes is how much of a message passes before its share of the line is computed again.
const stepBytes = 4 * packetBytes

// line is a bottleneck, such as the network card of a server. The messages that are under way share it equally.
type line struct {
	kbits    atomic.Int64 // kbits is the speed in kbit/s, or 0 for a healthy line.
	messages atomic.Int64
}

// carry returns when the bytes have passed, or ctx has ended. As with a token bucket, a single packet passes an idle
// line at once, so a slow node can be the first to vote.
func (l *line) carry(ctx context.Context, bytes int) {
	idle := l.messages.Add(1) == 1
	defer l.messages.Add(-1)
	kbits := l.kbits.Load()
	if kbits == 0 || (idle && bytes <= packetBytes) {
		return
	}
	for ; bytes > 0 && ctx.Err() == nil; bytes -= stepBytes {
		bits := 8 * int64(min(bytes, stepBytes)) * l.messages.Load()
		select {
		case <-time.After(time.Duration(bits) * time.Millisecond / time.Duration(kbits)):
		case <-ctx.Done():
		}
	}
}

// slowNode is a node as one replica reaches it, through some lines. It sizes its messages as package redisnode does.
type slowNode struct {
	quorum.Node
	lines       []*line
	read, write bulk.Pace
}

func (n *slowNode) carry(ctx context.Context, bytes int) error {
	time.Sleep(time.Millisecond)
	for _, l := range n.lines {
		l.carry(ctx, bytes)
	}
	return ctx.Err()
}

// carryEntries is carry for a message from which the pace learns.
func (n *slowNode) carryEntries(ctx context.Context, pace *bulk.Pace, entries []quorum.Entry) error {
	began := time.Now()
	bytes := callBytes
	for _, e := range entries {
		bytes += len(e.Key) + len(e.Value)
	}
	if err := n.carry(ctx, bytes); err != nil {
		pace.Failed(ctx, bytes)
		return err
	}
	pace.Arrived(bytes, time.Since(began))
	return nil
}

func (n *slowNode) Connect(ctx context.Context) (quorum.Conn, error) {
	if err := n.carry(ctx, connectBytes); err != nil {
		return nil, err
	}
	conn, err := n.Node.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return &slowConn{Conn: conn, Reporter: conn.(quorum.Reporter), node: n}, nil
}

type slowConn struct {
	quorum.Conn
	quorum.Reporter
	node   *slowNode
	unsent []quorum.Entry // unsent is the rest of the last page of Conn.
	cursor string         // cursor is what Conn returned with that page.
}

func (c *slowConn) WriteBytesMax() int { return c.node.write.BytesMax() }

func (c *slowConn) Record(ctx context.Context) (quorum.Record, error) {
	record, err := c.Conn.Record(ctx)
	if err != nil {
		return record, err
	}
	record.Alone = false
	return record, c.node.carry(ctx, recordBytes)
}

func (c *slowConn) Promise(ctx context.Context, p quorum.Promise, cluster quorum.Cluster) (quorum.Record, error) {
	record, err := c.Conn.Promise(ctx, p, cluster)
	if err != nil {
		return record, err
	}
	record.Alone = false
	return record, c.node.carry(ctx, 2*callBytes)
}

func (c *slowConn) Read(
	ctx context.Context, p quorum.Promise, cursor string, check bool,
) (page []quorum.Entry, next string, remembers bool, err error) {
	switch {
	case check || (cursor != "" && len(c.unsent) > 0):
		_, _, remembers, err = c.Conn.Read(ctx, p, "", true)
	default:
		c.unsent, c.cursor, remembers, err = c.Conn.Read(ctx, p, cursor, false)
	}
	if err != nil {
		return nil, "", false, err
	}
	if !check {
		page, next = c.nextPage()
	}
	return page, next, remembers, c.node.carryEntries(ctx, &c.node.read, page)
}

// nextPage takes as many of the unsent entries as the pace allows, and at least one.
func (c *slowConn) nextPage() (page []quorum.Entry, next string) {
	page = c.unsent
	room := bulk.Within(c.node.read.BytesMax(), bulk.ScaleMax*quorum.PartMax)
	for i, e := range page {
		room -= len(e.Key) + len(e.Value)
		if i > 0 && room < 0 {
			c.unsent = page[i:]
			return page[:i], "unsent"
		}
	}
	c.unsent = nil
	return page, c.cursor
}

func (c *slowConn) Write(ctx context.Context, p quorum.Promise, prev, last quorum.Last, batch []quorum.Entry) error {
	if err := c.node.carryEntries(ctx, &c.node.write, batch); err != nil {
		return err
	}
	return c.Conn.Write(ctx, p, prev, last, batch)
}

func (c *slowConn) Put(ctx context.Context, p quorum.Promise, i int, entries []quorum.Entry) error {
	if err := c.node.carryEntries(ctx, &c.node.write, entries); err != nil {
		return err
	}
	return c.Conn.Put(ctx, p, i, entries)
}
