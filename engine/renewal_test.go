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

func TestEachOfManyLeasesIsRenewedAtItsOwnPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := open(t, Config{})
		ttls, renewals := []time.Duration{30 * time.Second, 3 * time.Second, 9 * time.Second}, []int{1, 10, 3}
		holders := make([]client, 6*renewalsAtOnce)
		for i := range holders {
			a := one("db", 0)
			a.Limit, a.TTL = len(holders), ttls[i%3]
			holders[i] = ask(e, a, true)
			holders[i].granted(t)
		}
		for i := 0; i < len(holders); i += 7 {
			holders[i].Abandon()
		}
		time.Sleep(10500 * time.Millisecond)
		for i, h := range holders {
			if want := renewals[i%3] * min(1, i%7); len(h.events) != want {
				t.Fatalf("lease %d had %d events, want %d", i, len(h.events), want)
			}
		}
	})
}
