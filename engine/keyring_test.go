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
