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
			if record, err := connect(t, node(t, redisnode.Config{Addr: primary.Addr})).Record(t.Context()); err != nil || record.Remembers || !record.Left {
				t.Errorf("a replica that still finds the old primary gets %+v, %v; want a node that is out and left", record, err)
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
		testenv.NoError(t, err)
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
			testenv.NoError(t, confirm(t, conn, p))
		})
	}
}

func TestAServerWithoutReplicasIsNotProbed(t *testing.T) {
	t.Parallel()
	var name hostName
	conn, p, _ := filled(t, name.node(t, redistest.Start(t)))
	testenv.NoError(t, confirm(t, conn, p))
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
				testenv.NoError(t, conn.Write(t.Context(), p, last, quorum.Last{Term: 1, Number: batch}, nil))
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
				testenv.NoError(t, err)
			}
			others, err := connect(t, node(t, redisnode.Config{Addr: next.Addr})).Record(t.Context())
			if err != nil || record.Remembers != test.remembers || others.Remembers != test.remembers {
				t.Errorf("it remembers: %t, and for other replicas: %t, %v; want %t",
					record.Remembers, others.Remembers, err, test.remembers)
			}
			if others.Left {
				t.Error("it is marked as left, want no mark on the primary that has the address")
			}
		})
	}
}

func mustRecord(t *testing.T, conn quorum.Conn) quorum.Record {
	t.Helper()
	record, err := conn.Record(t.Context())
	testenv.NoError(t, err)
	return record
}

func TestTheMarkOfAPrimaryThatWasLeftEndsWhenItIsTheNodeAgain(t *testing.T) {
	for how, comeBack := range map[string]func(t *testing.T, name *hostName, follower *redisnode.Node, old *redistest.Server){
		"the address moves back": func(t *testing.T, name *hostName, follower *redisnode.Node, old *redistest.Server) {
			mustRecord(t, connect(t, follower))
			name.server.Store(old)
			if record := mustRecord(t, connect(t, follower)); record.Left || record.Remembers {
				t.Errorf("the replica that comes back gets %+v, want a node that is out, and not left", record)
			}
		},
		"it is reloaded": func(t *testing.T, _ *hostName, _ *redisnode.Node, old *redistest.Server) {
			filled(t, node(t, redisnode.Config{Addr: old.Addr}))
		},
	} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			old, promoted := replicated(t)
			var name hostName
			follower := name.node(t, old)
			conn, p, _ := filled(t, follower)
			promoted.Do("REPLICAOF", "NO", "ONE")
			old.Do("CONFIG", "SET", "maxmemory", "1")
			name.server.Store(promoted)
			testenv.AwaitText(t, "another primary", func() string { return fmt.Sprint(confirm(t, conn, p)) })
			other := connect(t, node(t, redisnode.Config{Addr: old.Addr}))
			if record := mustRecord(t, other); !record.Left {
				t.Errorf("got %+v from a full primary that was left, want the mark", record)
			}
			comeBack(t, &name, follower, old)
			if record := mustRecord(t, other); record.Left {
				t.Errorf("got %+v, want no mark", record)
			}
		})
	}
}

// A proxy that keeps its run_id through a failover looks like a server whose data has gone back.
func TestAServerThatShowsAnOlderBatchThanBeforeHasLostData(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	for _, test := range []struct{ knows, learns string }{
		{"a poll", "a poll"},
		{"a poll", "a vote"},
		{"its own write", "a poll"},
	} {
		t.Run(fmt.Sprintf("a replica knows the batch from %s, and learns of the loss from %s", test.knows, test.learns), func(t *testing.T) {
			server.Do("FLUSHALL")
			leader, p, last := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
			conn := leader
			if test.knows == "a poll" {
				conn = connect(t, node(t, redisnode.Config{Addr: server.Addr}))
			}
			mustRecord(t, conn)
			server.Do("COPY", "permitd:state", "replica")
			testenv.NoError(t, leader.Write(t.Context(), p, last, quorum.Last{Term: 1, Number: 2}, nil))
			if test.knows == "a poll" && !mustRecord(t, conn).Remembers {
				t.Fatal("the node is out after a write, want it to remember")
			}
			server.Do("RENAME", "replica", "permitd:state")

			var record quorum.Record
			if test.learns == "a poll" {
				record = mustRecord(t, conn)
			} else {
				var err error
				record, err = conn.Promise(t.Context(), quorum.Promise{Term: p.Term + 1, Replica: "next"}, quorum.Cluster{Name: "a"})
				testenv.NoError(t, err)
			}
			others := mustRecord(t, connect(t, node(t, redisnode.Config{Addr: server.Addr})))
			if record.Remembers || others.Remembers || others.Left {
				t.Errorf("it remembers: %t, and other replicas get %+v; want a node that is out, and not left", record.Remembers, others)
			}
		})
	}
}
