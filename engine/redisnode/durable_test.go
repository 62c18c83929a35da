package redisnode_test

import (
	"testing"

	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
)

func TestAServerThatSkipsFlushesDuringARewriteIsNotDurable(t *testing.T) {
	t.Parallel()
	for skips, want := range map[string]bool{"no": true, "yes": false} {
		server := redistest.Start(t,
			"--appendonly", "yes", "--appendfsync", "always", "--no-appendfsync-on-rewrite", skips)
		conn, _, _ := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
		if record, err := conn.Record(t.Context()); err != nil || record.Durable != want {
			t.Errorf("with no-appendfsync-on-rewrite %s: Durable = %t, %v; want %t", skips, record.Durable, err, want)
		}
	}
}
