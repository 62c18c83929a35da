package engine

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

func TestAReplacedSecretVerifiesNoLaterLeaseAndGoesWithItsOwn(t *testing.T) {
	e, err := Open(Config{Nodes: []Node{quorum.NewMemory("a")}})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()
	if err := e.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	var leases []*Lease
	for i := range 6 {
		old := e.keyring().current()
		if err := e.RotateSecret(t.Context()); err != nil {
			t.Fatal(err)
		}
		if i%3 != 0 {
			continue
		}
		told := make(chan Event, 1)
		e.Ask(Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 2, TTL: time.Hour}, "", false, func(e Event) { told <- e })
		lease := testenv.Receive(t, "the request is answered", told).Granted
		if _, err := e.Release(t.Context(), "", leaseString(old, lease.ID), 0); !errors.Is(err, semaphore.ErrUnknownLease) {
			t.Error(err)
		}
		leases = append(leases, lease)
	}
	for _, lease := range leases {
		if renewed, err := e.Renew(t.Context(), "", lease.Secret, 0); err != nil || renewed.Secret != lease.Secret {
			t.Error(renewed, err)
		}
	}
	if replaced := strings.Count(string(e.keyring()), ","); replaced != 3 {
		t.Errorf("%d replaced secrets are kept; want the last one, and one for each lease", replaced)
	}
}

// A leader that has ended waits for its policies before it makes way for the next.
func TestRotateSecretReturnsOnlyWhenTheNextLeaderServes(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		slow := func(request Acquire, _ []Semaphore) (Acquire, error) {
			time.Sleep(3 * time.Second)
			return request, nil
		}
		e := open(t, Config{Nodes: memories(1), Weigh: slow})
		if _, _, err := e.Put(t.Context(), "db", Definition{Limit: 1, Policy: Binding{Name: "slow"}}, Condition{}, ""); err != nil {
			t.Fatal(err)
		}
		request := ask(e, Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Wait: time.Minute}, false)
		time.Sleep(time.Millisecond)
		for i := range 2 {
			if err := e.RotateSecret(t.Context()); err != nil {
				t.Errorf("rotation %d: %v", i+1, err)
			}
		}
		request.granted(t)
	})
}
