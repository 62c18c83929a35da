package engine

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
)

func TestAShortLeaseIsRenewedInTimeOnDistantNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := quorumtest.NewWire(quorum.NewMemory("distant"))
		e := open(t, Config{Nodes: []Node{node}})
		node.Set(func(_ context.Context, _ string, deliver func() error) error {
			time.Sleep(120 * time.Millisecond)
			return deliver()
		})
		a := one("db", 0)
		a.TTL = time.Second
		holder := ask(e, a, true)
		lease := holder.granted(t)
		for i := range 30 {
			end := time.Now().Add(lease.Validity)
			event := <-holder.events
			if event.Renewed == nil || time.Until(end) < 100*time.Millisecond {
				t.Fatalf("renewal %d came with %v of validity left: %+v", i, time.Until(end), event)
			}
			lease = *event.Renewed
		}
	})
}
