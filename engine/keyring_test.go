package engine

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/quorumtest"
	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// openAlone returns an engine that leads on a node of its own.
func openAlone(t *testing.T) *Engine {
	e, err := Open(Config{Nodes: []Node{quorum.NewMemory("a")}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(e.Close)
	if err := e.Ready(t.Context()); err != nil {
		t.Fatal(err)
	}
	return e
}

func TestAReplacedSecretVerifiesNoLaterLeaseAndGoesWithItsOwn(t *testing.T) {
	e := openAlone(t)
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
			t.Errorf("releasing a new lease that is signed with the old secret: got %v, want ErrUnknownLease", err)
		}
		leases = append(leases, lease)
	}
	for _, lease := range leases {
		if renewed, err := e.Renew(t.Context(), "", lease.Secret, 0); err != nil || renewed.Secret != lease.Secret {
			t.Errorf("Renew = %+v, %v, want the lease string %q as before", renewed, err, lease.Secret)
		}
	}
	if replaced := strings.Count(string(e.keyring()), ","); replaced != 3 {
		t.Errorf("%d replaced secrets are kept; want the last one, and one for each lease", replaced)
	}
}

func TestATakeoverGetsALargerFenceAndALeaseStringOfTheNewSecret(t *testing.T) {
	e := openAlone(t)
	askAndRotate := func(call Call, exclusive bool) *Lease {
		told := make(chan Event, 1)
		a := Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 1, TTL: time.Hour, Key: "k", Call: call, ExclusiveKey: exclusive}
		e.Ask(a, "", false, func(e Event) { told <- e })
		lease := testenv.Receive(t, "the request is answered", told).Granted
		if err := errors.Join(e.RotateSecret(t.Context()), e.RotateSecret(t.Context())); err != nil {
			t.Fatal(err)
		}
		return lease
	}
	first := askAndRotate(Call{ID: "first", Attempt: 1}, false)
	second := askAndRotate(Call{ID: "second", Attempt: 1}, true)
	retry := askAndRotate(Call{ID: "second", Attempt: 2}, true)
	if second.ID != first.ID || second.Fence <= first.Fence {
		t.Errorf("the second call got %+v, want the ID of %+v with a higher fence", second, first)
	}
	if retry.Fence != second.Fence || retry.Secret != second.Secret {
		t.Errorf("its retry got %+v, want the fence and the secret of %+v", retry, second)
	}
	if _, err := e.Renew(t.Context(), "", second.Secret, 0); err != nil {
		t.Error(err)
	}
}

func TestALeakedSignatureStaysInvalidWhenTheNodeRestartsFromAnOlderSnapshot(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		n := newNetwork()
		now := newTestClock()
		node := quorum.NewMemory("a")
		wire := quorumtest.NewWire(node)
		leader := n.start(t, "leader", []Node{wire}, Config{Now: now})
		follower := n.start(t, "follower", []Node{node}, Config{Now: now})
		lease := requestLease(leader, Acquire{
			Wants: []Want{{Semaphore: "db", Permits: 1}}, Limit: 1, TTL: time.Hour,
		}, false).awaitGrant(t)
		leaked := leader.Sign("token", nil)
		snapshot := node.Snapshot()

		// The second rotation drops the secret of the released lease, which the snapshot brings back.
		_, err := leader.Release(t.Context(), "", lease.Secret, 0)
		if err := errors.Join(err, leader.RotateSecret(t.Context())); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if err := leader.RotateSecret(t.Context()); err != nil {
			t.Fatal(err)
		}
		current := leader.Sign("token", nil)
		time.Sleep(time.Second)
		wire.Set(quorumtest.Silence)
		n.cut("leader")
		node.Restart(snapshot)
		time.Sleep(10 * time.Second)

		for want, signature := range map[bool][]byte{false: leaked, true: current} {
			if got, err := follower.Verify("token", nil, signature); err != nil || got != want {
				t.Errorf("got valid=%t and the error %v, want %t", got, err, want)
			}
		}
		if renewed, err := follower.Renew(t.Context(), "", lease.Secret, 0); err != nil || renewed.Secret != lease.Secret {
			t.Errorf("got the lease string %q and the error %v, want %q", renewed.Secret, err, lease.Secret)
		}
	})
}

// A leader that has ended waits for its policies before it makes way for the next.
func TestANewSecretAndAnUpgradeReturnOnlyWhenTheNextLeaderServes(t *testing.T) {
	for name, change := range changesOfLeader {
		testenv.VirtualTime(t, func(t *testing.T) {
			e, request := weighingSlowly(t)
			if err := change(e, t.Context()); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if err := e.RotateSecret(t.Context()); err != nil {
				t.Errorf("the command after %s: %v", name, err)
			}
			request.awaitGrant(t)
		})
	}
}

func TestANewSecretAndAnUpgradeStopWaitingWhenTheirContextEnds(t *testing.T) {
	for name, change := range changesOfLeader {
		testenv.VirtualTime(t, func(t *testing.T) {
			e, request := weighingSlowly(t)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			began := time.Now()
			if err := change(e, ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > time.Second {
				t.Errorf("%s: got %v after %v, want DeadlineExceeded within 1s", name, err, time.Since(began))
			}
			request.awaitGrant(t)
		})
	}
}

// weighingSlowly returns an engine in format 4, and a request that its policy has just begun to weigh for three seconds.
func weighingSlowly(t *testing.T) (*Engine, client) {
	t.Helper()
	slow := func(request Acquire, _ []Semaphore) (Acquire, error) {
		time.Sleep(3 * time.Second)
		return request, nil
	}
	nodes := newMemoryNodes(1)
	useFormat4(t, nodes[0])
	e := open(t, Config{Nodes: nodes, Weigh: slow})
	if _, _, err := e.Put(t.Context(), "db", Definition{Limit: 1, Policy: Binding{Name: "slow"}}, Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	time.Sleep(peersConnectWithin)
	request := requestLease(e, Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}, Wait: time.Minute}, false)
	time.Sleep(time.Millisecond)
	return e, request
}

// changesOfLeader are the commands that end the leader's reign and begin the next.
var changesOfLeader = map[string]func(*Engine, context.Context) error{"rotate": (*Engine).RotateSecret, "upgrade": (*Engine).FinishUpgrade}

// useFormat4 leaves a single node as release 0.4 would, so that there is an upgrade to finish.
func useFormat4(t *testing.T, node Node) {
	t.Helper()
	conn, _ := node.Connect(t.Context())
	if _, err := conn.Promise(t.Context(), quorum.Promise{Term: 1}, quorum.Cluster{Name: "a single node; format 4"}); err != nil {
		t.Fatal(err)
	}
}
