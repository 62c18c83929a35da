package redisnode_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// hostName is an address that a test points at one server after another. Open connections stay.
type hostName struct {
	server atomic.Pointer[redistest.Server]
	dials  atomic.Int64
}

func (h *hostName) DialContext(ctx context.Context, network, _ string) (net.Conn, error) {
	h.dials.Add(1)
	return new(net.Dialer).DialContext(ctx, network, h.server.Load().Addr)
}

func (h *hostName) node(t *testing.T, at *redistest.Server) *redisnode.Node {
	h.server.Store(at)
	return node(t, redisnode.Config{Addr: at.Addr, Dialer: h})
}

func replicated(t *testing.T) (primary, replica *redistest.Server) {
	primary = redistest.Start(t, "--repl-diskless-sync-delay", "0")
	replica = redistest.Start(t, "--repl-diskless-sync-delay", "0", "--replicaof", "127.0.0.1", primary.Port())
	replica.Await("master_link_status:up", "INFO")
	return primary, replica
}

func confirm(t *testing.T, conn quorum.Conn, p quorum.Promise) error {
	_, _, _, err := conn.Read(t.Context(), p, "", true)
	return err
}

func TestAConnectionEndsWhenItsAddressLeadsToAnotherPrimary(t *testing.T) {
	for _, connected := range []string{"before the promotion", "after the promotion"} {
		t.Run(connected, func(t *testing.T) {
			t.Parallel()
			primary, replica := replicated(t)
			if connected == "after the promotion" {
				replica.Do("REPLICAOF", "NO", "ONE")
				primary.Await("connected_slaves:0", "INFO")
			}
			var name hostName
			conn, p, _ := filled(t, name.node(t, primary))
			replica.Do("REPLICAOF", "NO", "ONE")
			name.server.Store(replica)
			for what, call := range map[string]func() error{
				"a confirmation": func() error { return confirm(t, conn, p) },
				"a poll":         func() error { _, err := conn.Record(t.Context()); return err },
			} {
				testenv.AwaitText(t, "another primary", func() string { return what + ": " + fmt.Sprint(call()) })
			}
			if record, err := connect(t, node(t, redisnode.Config{Addr: primary.Addr})).Record(t.Context()); err != nil || record.Remembers {
				t.Errorf("a replica that still finds the old primary gets %+v, %v; want a node that is out", record, err)
			}
		})
	}
}

func TestTheAddressIsStillProbedAfterTheOldPrimaryHasRestartedAlone(t *testing.T) {
	t.Parallel()
	primary, replica := replicated(t)
	var name hostName
	n := name.node(t, primary)
	filled(t, n)
	replica.Do("REPLICAOF", "NO", "ONE")
	primary.Restart()
	conn, p, _ := filled(t, n)
	name.server.Store(replica)
	testenv.AwaitText(t, "another primary", func() string { return fmt.Sprint(confirm(t, conn, p)) })
}

func TestAPrimaryThatWasAReplicaMeanwhileCountsOnceItIsReloaded(t *testing.T) {
	t.Parallel()
	first, second := replicated(t)
	var name hostName
	follower := name.node(t, first)
	filled(t, node(t, redisnode.Config{Addr: first.Addr}))
	for _, failover := range [][2]*redistest.Server{{first, second}, {second, first}} {
		from, to := failover[0], failover[1]
		_, err := connect(t, follower).Record(t.Context())
		must(t, err)
		to.Do("REPLICAOF", "NO", "ONE")
		from.Do("REPLICAOF", "127.0.0.1", to.Port())
		name.server.Store(to)
		from.Await("master_link_status:up", "INFO")
		filled(t, node(t, redisnode.Config{Addr: to.Addr}))
	}
	if record, err := connect(t, follower).Record(t.Context()); err != nil || !record.Remembers {
		t.Errorf("Record = %+v, %v; want a node that remembers", record, err)
	}
}

func TestOnlyAnotherPrimaryEndsAConnection(t *testing.T) {
	for cause, happen := range map[string]func(name *hostName, primary, replica *redistest.Server){
		"a full server": func(_ *hostName, primary, _ *redistest.Server) { primary.Do("CONFIG", "SET", "maxclients", "1") },
		"a new password": func(_ *hostName, primary, _ *redistest.Server) {
			primary.Do("ACL", "SETUSER", "permitd", "<old", ">new")
		},
		"a balancer over replicas": func(name *hostName, _, replica *redistest.Server) { name.server.Store(replica) },
	} {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			primary, replica := replicated(t)
			primary.Do("ACL", "SETUSER", "permitd", "on", ">old", "~*", "+@all")
			name := new(hostName)
			name.server.Store(primary)
			conn, p, _ := filled(t, node(t, redisnode.Config{Addr: "redis://permitd:old@" + primary.Addr, Dialer: name}))
			happen(name, primary, replica)
			before := name.dials.Load()
			testenv.Await(t, "a whole probe has passed", func() (int64, bool) {
				probes := name.dials.Load() - before
				return probes, probes >= 2
			})
			if record, err := conn.Record(t.Context()); err != nil || !record.Remembers {
				t.Errorf("Record = %+v, %v; want a node that remembers", record, err)
			}
			must(t, confirm(t, conn, p))
		})
	}
}

func TestAServerWithoutReplicasIsNotProbed(t *testing.T) {
	t.Parallel()
	var name hostName
	conn, p, _ := filled(t, name.node(t, redistest.Start(t)))
	must(t, confirm(t, conn, p))
	if got := name.dials.Load(); got != 1 {
		t.Errorf("got %d connections, want 1", got)
	}
}

func TestAPrimaryToWhichTheAddressMovesCountsOnlyIfItMayBeCurrent(t *testing.T) {
	for _, test := range []struct {
		name      string
		wasUsed   bool
		batch     int64
		remembers bool
	}{
		{name: "it had the address before", wasUsed: true, batch: 9},
		{name: "it has an older batch", batch: 4},
		{name: "another replica has loaded it", batch: 9, remembers: true},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			load := func(server *redistest.Server, batch int64) {
				conn, p, last := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
				must(t, conn.Write(t.Context(), p, last, quorum.Last{Term: 1, Number: batch}, nil))
			}
			present, next := redistest.Start(t), redistest.Start(t, "--maxmemory", "1")
			load(present, 5)
			load(next, test.batch)
			var name hostName
			n := name.node(t, next)
			path := []*redistest.Server{present, next}
			if test.wasUsed {
				path = []*redistest.Server{next, present, next}
			}
			var record quorum.Record
			for _, server := range path {
				name.server.Store(server)
				var err error
				record, err = connect(t, n).Record(t.Context())
				must(t, err)
			}
			others, err := connect(t, node(t, redisnode.Config{Addr: next.Addr})).Record(t.Context())
			if err != nil || record.Remembers != test.remembers || others.Remembers != test.remembers {
				t.Errorf("it remembers: %t, and for other replicas: %t, %v; want %t",
					record.Remembers, others.Remembers, err, test.remembers)
			}
		})
	}
}
