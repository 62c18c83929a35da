package redisnode_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// names is a Dialer for host names that a test gives to its servers. A name without a server refuses connections.
type names struct{ addrs sync.Map }

func (n *names) give(name, addr string) { n.addrs.Store(name, addr) }

func (n *names) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if host, _, _ := net.SplitHostPort(addr); host != "127.0.0.1" {
		known, _ := n.addrs.Load(host)
		addr, _ = known.(string)
		if addr == "" {
			return nil, errors.New("connection refused")
		}
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// connects waits for a connection: on a slow machine a lookup can time out.
func connects(t *testing.T, n *redisnode.Node) (conn quorum.Conn) {
	t.Helper()
	testenv.Await(t, "it connects", func() (any, bool) {
		var err error
		conn, err = n.Connect(t.Context())
		return err, err == nil
	})
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func awaitConnectError(t *testing.T, n *redisnode.Node, wantText string) (err error) {
	t.Helper()
	testenv.Await(t, "the error has "+wantText, func() (any, bool) {
		var conn quorum.Conn
		if conn, err = n.Connect(t.Context()); err == nil {
			_ = conn.Close()
		}
		return err, err != nil && strings.Contains(err.Error(), wantText)
	})
	return err
}

// awaitWarningOrError waits until the warning or the error of a connection has the text.
func awaitWarningOrError(t *testing.T, conn quorum.Conn, wantText string) (record quorum.Record, err error) {
	t.Helper()
	testenv.Await(t, "the warning or the error has "+wantText, func() ([]any, bool) {
		time.Sleep(50 * time.Millisecond)
		record, err = conn.Record(t.Context())
		return []any{record, err}, strings.Contains(record.Warning, wantText) ||
			err != nil && strings.Contains(err.Error(), wantText)
	})
	return record, err
}

func TestAListedMemberOfAnotherClusterIsNotBelieved(t *testing.T) {
	t.Parallel()
	ours, foreign := redistest.StartCluster(t, 2, 0), redistest.StartCluster(t, 1, 0)[0]
	for _, m := range append(ours, foreign) {
		m.Do("ACL", "SETUSER", "narrow", "on", ">pw", "~*", "+@all", "-cluster")
	}
	listed := func(login, x, y string) (*redisnode.Node, *names) {
		hosts := &names{}
		hosts.give("x", x)
		hosts.give("y", y)
		return node(t, redisnode.Config{Addr: "redis+cluster://" + login + "x+y", Dialer: hosts}), hosts
	}
	const different = "x:6379 and y:6379 belong to different Redis clusters"

	n, _ := listed("", ours[0].Addr, foreign.Addr)
	if err := awaitConnectError(t, n, different); !errors.Is(err, quorum.ErrInvalidNode) {
		t.Errorf("only a person can mend the list: %v, want ErrInvalidNode", err)
	}
	n, _ = listed("narrow:pw@", ours[0].Addr, foreign.Addr)
	if err := awaitConnectError(t, n, "its members disagree"); errors.Is(err, quorum.ErrInvalidNode) {
		t.Errorf("without CLUSTER NODES this may be a failover: %v, want another error than ErrInvalidNode", err)
	}
	n, _ = listed("narrow:pw@", ours[0].Addr, ours[1].Addr) // one calls the master by its name, the other by its IP
	connects(t, n)

	n, hosts := listed("", ours[0].Addr, "")
	if record, _ := awaitWarningOrError(t, connects(t, n),
		"cannot ask 1 of its 2 listed members (y:6379: connection refused)"); record.HostsDown != 1 {
		t.Errorf("HostsDown = %d, want 1", record.HostsDown)
	}
	hosts.give("x", "")
	hosts.give("y", foreign.Addr)
	_ = awaitConnectError(t, n, "y:6379 now belongs to another Redis cluster")
	hosts.give("x", foreign.Addr)
	connects(t, n) // the cluster was built anew

	n, hosts = listed("", "", foreign.Addr)
	misled := connects(t, n)
	hosts.give("x", ours[0].Addr)
	if _, err := awaitWarningOrError(t, misled, different); err == nil {
		t.Error("a connection that only the foreign member vouched for goes on")
	}
}

func TestAConnectionOnWhichAllMembersAgreedOutlastsAForeignOne(t *testing.T) {
	t.Parallel()
	ours, foreign, hosts := redistest.StartCluster(t, 1, 0)[0], redistest.StartCluster(t, 1, 0)[0], &names{}
	hosts.give("x", ours.Addr)
	conn := connects(t, node(t, redisnode.Config{Addr: "redis+cluster://x+y", Dialer: hosts}))
	_, _ = awaitWarningOrError(t, conn, "cannot ask 1")
	hosts.give("y", ours.Addr)
	testenv.Await(t, "the warning ends", func() ([]any, bool) {
		time.Sleep(50 * time.Millisecond)
		record, err := conn.Record(t.Context())
		return []any{record, err}, err == nil && record.Warning == "" && record.HostsDown == 0
	})
	hosts.give("y", foreign.Addr)
	if record, err := awaitWarningOrError(t, conn, "different Redis clusters"); err != nil || record.HostsDown != 1 {
		t.Errorf("Record = %+v, %v; want HostsDown 1", record, err)
	}
}

func TestACertificateForAListedNameCoversTheAnnouncedIP(t *testing.T) {
	t.Parallel()
	cert, key := selfSigned(t, "x.test")
	members, hosts := redistest.StartCluster(t, 2, 0), &names{}
	for _, m := range members { // the second has the slot of the tag a, and the first announces its port as the one for TLS
		addr := testenv.Address(t)
		_, port, _ := net.SplitHostPort(addr)
		m.Do("CONFIG", "SET", "tls-cert-file", cert, "tls-key-file", key, "tls-ca-cert-file", cert, "tls-auth-clients", "no", "tls-port", port)
		m.Do("CONFIG", "SET", "cluster-announce-port", port, "cluster-announce-tls-port", port)
		if m == members[0] {
			hosts.give("x.test", addr)
			hosts.give("other.test", addr)
		} else {
			members[0].Await(":"+port+"@", "CLUSTER", "NODES")
		}
	}
	n := node(t, redisnode.Config{Addr: "rediss+cluster://x.test/a", CA: cert, Dialer: hosts})
	connects(t, n)
	if plain := n.NewClient(); plain.HLen(t.Context(), "permitd:{a}:state").Err() != nil || plain.Close() != nil {
		t.Error("the plain client does not reach the master")
	}
	_ = awaitConnectError(t, node(t, redisnode.Config{Addr: "rediss+cluster://other.test/a", CA: cert, Dialer: hosts}),
		"valid for x.test, not other.test")
	otherCA, _ := selfSigned(t, "x.test")
	_ = awaitConnectError(t, node(t, redisnode.Config{Addr: "rediss+cluster://x.test/a", CA: otherCA, Dialer: hosts}),
		"unknown authority")
}

func TestAReplacedMemberIsForeignOnlyOnceItHasJoinedAnotherCluster(t *testing.T) {
	t.Parallel()
	ours, foreign, hosts := redistest.StartCluster(t, 1, 2), redistest.StartCluster(t, 1, 0)[0], &names{}
	master, replaced := ours[0], ours[1]
	hosts.give("x", master.Addr)
	hosts.give("y", replaced.Addr)
	n := node(t, redisnode.Config{Addr: "redis+cluster://x+y", Dialer: hosts})
	for _, m := range []*redistest.Server{master, ours[2]} {
		m.Do("CLUSTER", "FORGET", replaced.Do("CLUSTER", "MYID"))
	}
	_ = connects(t, n).Close() // x no longer knows y, but both still name the same master

	hosts.give("x", "")
	_ = connects(t, n).Close()              // so the replaced member is among those that the node remembers
	replaced.Do("CLUSTER", "RESET", "SOFT") // it keeps its id, as after redis-cli --cluster del-node
	bus := foreign.Do("CONFIG", "GET", "cluster-port").([]any)[1]
	replaced.Do("CLUSTER", "MEET", "127.0.0.1", foreign.Port(), bus)
	replaced.Await("cluster_state:ok", "CLUSTER", "INFO")
	_ = awaitConnectError(t, n, "y:6379 now belongs to another Redis cluster")
}

func TestAnEmptyStoreIsUsedOnlyOnceEveryListedMemberHasAnswered(t *testing.T) {
	t.Parallel()
	ours, foreign, hosts := redistest.StartCluster(t, 1, 0)[0], redistest.StartCluster(t, 1, 0)[0], &names{}
	start := func(x, y string) *quorum.Replica {
		hosts.give("x", x)
		hosts.give("y", y)
		n := node(t, redisnode.Config{Addr: "redis+cluster://x+y", Dialer: hosts})
		r, err := quorum.Open(quorum.Config{Nodes: []quorum.Node{n}, Hasty: true, Lead: func(reign *quorum.Reign) { <-reign.Done() }})
		testenv.NoError(t, err)
		t.Cleanup(r.Close)
		return r
	}
	waitsFor := func(r *quorum.Replica, host string) {
		t.Helper()
		testenv.Await(t, "it waits for "+host, func() (any, bool) {
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
			defer cancel()
			err := r.Ready(ctx)
			if err == nil {
				t.Fatal("it leads on a store that not all members vouch for")
			}
			return err, strings.Contains(err.Error(), "waiting for "+host+" to answer")
		})
	}
	leads := func(r *quorum.Replica) {
		t.Helper()
		testenv.Await(t, "it leads", func() (any, bool) {
			leader, _ := r.Leader()
			return leader, leader.Self
		})
		r.Close()
	}

	misled := start("", foreign.Addr)
	waitsFor(misled, "x:6379")
	misled.Close()
	if foreign.Do("DBSIZE") != int64(0) {
		t.Error("it has written to the foreign cluster")
	}

	first := start(ours.Addr, "")
	waitsFor(first, "y:6379")
	hosts.give("y", ours.Addr)
	leads(first)
	leads(start(ours.Addr, "")) // with a state, one answer is enough
}
