package redisnode_test

import (
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// A durable node is trusted after a restart. With no-appendfsync-on-rewrite, Redis can lose acknowledged writes in
// spite of appendfsync always.
func TestAServerThatSkipsFlushesDuringARewriteIsNotDurable(t *testing.T) {
	t.Parallel()
	for skips, want := range map[string]bool{"no": true, "yes": false} {
		server := redistest.Start(t,
			"--appendonly", "yes", "--appendfsync", "always", "--no-appendfsync-on-rewrite", skips)
		conn, _, _ := connectAndLoad(t, nodeAt(t, server.Addr))
		if record, err := conn.Record(t.Context()); err != nil || record.Durable != want {
			t.Errorf("with no-appendfsync-on-rewrite %s: Durable = %t, %v; want %t", skips, record.Durable, err, want)
		}
	}
}
