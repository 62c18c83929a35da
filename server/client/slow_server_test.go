package client_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// A client must be patient with a slow server, but leave a frozen one before a lease is lost. These tests run in the
// simulated cluster of world_test.go, where a leads, and b and c follow. "b,c,a" is the order in which a client tries
// them. w.cut holds up traffic from one host to another, and w.reset breaks a client's connections.

// hold acquires a permit of db with a new client on a host.
func (w *world) hold(host, servers string, ttl time.Duration) *client.Lease {
	lease, err := w.client(host, servers, nil).Acquire(w.t.Context(), "db", client.Request{Limit: 1000, TTL: ttl})
	w.must(lease, err)
	return lease
}

// dialsOf returns how many connections a host has opened to these servers.
func (w *world) dialsOf(host string, servers ...string) (sum int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, server := range servers {
		sum += w.dials[route{host, server}]
	}
	return sum
}

func TestAClientWhoseServerWasKilledStaysWithABusyOne(t *testing.T) {
	t.Parallel()
	for _, ttl := range []time.Duration{10 * time.Second, 30 * time.Second} {
		t.Run(ttl.String(), func(t *testing.T) {
			inWorld(t, func(w *world) {
				const delay = 3 * time.Second
				lease := w.hold("anna", "a,b,c", ttl)
				w.cut("b", "anna", delay) // The welcome is late.
				w.kill("a")
				time.Sleep(delay - time.Millisecond)
				w.cut("anna", "b", delay) // So are the pong and the answer to the attach.
				time.Sleep(time.Minute)

				w.checkStillHeld(lease)
				if got := w.dialsOf("anna", "b", "c"); got != 1 {
					w.t.Errorf("got %d handshakes, want 1", got)
				}
			})
		})
	}
}

func TestPatienceWithAFrozenServerCostsNoLease(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	for name, fault := range map[string]func(w *world){
		"its server is killed": func(w *world) {
			w.freeze("c", time.Minute)
			w.kill("b")
		},
		"its server is stopped": func(w *world) {
			w.freeze("c", time.Minute)
			w.stop("b")
		},
		"its connection is reset beside two frozen servers": func(w *world) {
			w.cut("c", "anna", time.Minute)
			w.cut("a", "anna", time.Minute)
			w.reset("anna")
		},
		"the next server freezes after its welcome": func(w *world) {
			w.kill("b")
			time.Sleep(100 * time.Millisecond)
			w.freeze("c", time.Minute)
		},
	} {
		for _, ttl := range []time.Duration{
			2 * time.Second, 3 * time.Second, 6 * time.Second, 10 * time.Second, 30 * time.Second,
		} {
			t.Run(fmt.Sprint(name, ", TTL ", ttl), func(t *testing.T) {
				inWorld(t, func(w *world) {
					lease := w.hold("anna", "b,c,a", ttl)
					time.Sleep(ttl * 3 / 10) // A renewal is nearly due.
					fault(w)
					time.Sleep(2 * ttl)
					w.checkStillHeld(lease)
				})
			})
		}
	}
}

// `permitd run` stops its job when a third of the TTL is left.
func TestPatienceWithAFrozenServerLeavesTheStopGraceUntouched(t *testing.T) {
	t.Parallel()
	for _, ttl := range []time.Duration{
		4 * time.Second, 6 * time.Second, 10 * time.Second, 15 * time.Second, 20 * time.Second, 30 * time.Second,
	} {
		t.Run(ttl.String(), func(t *testing.T) {
			inWorld(t, func(w *world) {
				request := client.Request{Limit: 1, TTL: ttl, StopGrace: 10 * time.Second}
				lease, err := w.client("anna", "b,c,a", nil).Acquire(w.t.Context(), "db", request)
				w.must(lease, err)
				time.Sleep(ttl * 3 / 10) // A renewal is nearly due.
				w.freeze("c", time.Minute)
				w.kill("b")
				least := ttl
				for range 100 {
					time.Sleep(ttl / 100)
					least = min(least, lease.Validity())
				}
				if least <= ttl/3 {
					w.t.Errorf("got a validity as low as %v, want more than %v", least, ttl/3)
				}
			})
		})
	}
}

// That matters to `permitd run`, which stops its job well before the validity ends.
func TestAfterAResetBesideFrozenServersAHolderIsBackWithinASecond(t *testing.T) {
	t.Parallel()
	inWorld(t, func(w *world) {
		request := client.Request{Limit: 1, TTL: 10 * time.Second, StopGrace: 10 * time.Second}
		lease, err := w.client("anna", "a,b,c", nil).Acquire(w.t.Context(), "db", request)
		w.must(lease, err)
		time.Sleep(3 * time.Second)
		w.freeze("b", time.Minute)
		w.freeze("c", time.Minute)
		w.reset("anna")
		time.Sleep(time.Second)
		if got := lease.Validity(); got < 8*time.Second {
			w.t.Errorf("got a validity of %v, want at least 8s", got)
		}
	})
}

func TestAfterAShutdownHoldersComeBackGraduallyUnlessTheyRelease(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	inWorld(t, func(w *world) {
		const holders = 400 // They spread over about 350 ms.
		var leases []*client.Lease
		for range holders {
			leases = append(leases, w.hold("anna", "b,a", time.Minute))
		}
		w.dying.Go(func() { w.stop("b") })
		time.Sleep(100 * time.Millisecond)
		if got := w.dialsOf("anna", "a"); got == 0 || got > holders/2 {
			w.t.Errorf("got %d handshakes after 100 ms, want 1 to %d", got, holders/2)
		}
		for _, lease := range leases {
			w.dying.Go(func() { _ = lease.Release() })
		}
		time.Sleep(time.Millisecond)
		if got := w.dialsOf("anna", "a"); got != holders {
			w.t.Errorf("got %d handshakes right after the releases, want %d", got, holders)
		}
	})
}
