package chaos

import (
	"context"
	"flag"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

var (
	rtt     = flag.Duration("rtt", 0, "round-trip time of all links")
	ballast = flag.Int("leases", 0, "idle leases, which each new leader must read and each emptied node must be given")
)

// addBallast makes the state large.
func (w *world) addBallast() {
	var work sync.WaitGroup
	slots := make(chan struct{}, 500)
	for range *ballast {
		slots <- struct{}{}
		work.Go(func() {
			defer func() { <-slots }()
			// They never expire. With a long TTL, a cold start would pause all grants for that long.
			request := client.Request{Limit: *ballast, TTL: client.Forever}
			if _, err := w.servers[0].client.Grant(w.t.Context(), "ballast", request); err != nil {
				w.t.Error(err)
			}
		})
	}
	work.Wait()
}

// expectBallastKept checks that no idle lease was lost.
func (w *world) expectBallastKept() {
	if *ballast == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	if s, err := w.servers[0].client.Semaphore(ctx, "ballast"); err != nil || s.Status.InUse != *ballast {
		w.t.Errorf("%d of %d idle leases are left: %v", s.Status.InUse, *ballast, err)
	}
}
