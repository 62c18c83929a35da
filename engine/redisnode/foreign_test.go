package redisnode_test

import (
	"fmt"
	"testing"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// An application that shares Redis and the prefix with permitd may have a key with the name of one of permitd's.

func TestAForeignKeyIsRefusedAndNamed(t *testing.T) {
	server := redistest.Start(t)
	for _, key := range []string{"permitd:state", "permitd:reload"} {
		for _, command := range [][]any{
			{"HSET", key, "colour", "blue"},
			{"HSET", key, "leader", "node 1", "checksum", "d41d8cd9", "secret", "x", ".hidden", "1"},
			{"SET", key, "blue"},
			{"RPUSH", key, "blue"},
		} {
			server.Do("FLUSHALL")
			server.Do(command...)

			_, err := nodeAt(t, server.Addr).Connect(t.Context())

			assertInvalidNode(t, fmt.Sprint(command), err, "its key "+key+" has data that is not permitd's")
		}
	}
}

func TestAHashWithOneFieldOfPermitdIsNoForeignKey(t *testing.T) {
	server := redistest.Start(t)
	for field, value := range map[string]string{
		".cluster": "a", ".promised": "1 run me", ".last": "1 1 0", ".fields": "0", ".durable": "0", ".left": "run",
		".report": "0 0", ".given-up": "1 a", ".witnesses": "1 1 0 me",
		"checksum": "7 2 9f", "leader": "+7 me secret http://127.0.0.1:7707",
	} {
		t.Run(field, func(t *testing.T) {
			server.Do("FLUSHALL")
			server.Do("HSET", "permitd:state", field, value, "damage", "1")

			conn, _, _ := connectAndLoad(t, nodeAt(t, server.Addr))

			if got := mustRecord(t, conn); !got.Intact {
				t.Errorf("got %+v, want a repaired node", got)
			}
		})
	}
}

// replaceWithForeignHash replaces the state atomically, so that no permitd server writes in between.
func replaceWithForeignHash(server *redistest.Server) {
	server.Do("HSET", "new", "colour", "blue")
	server.Do("RENAME", "new", "permitd:state")
}

func TestAForeignKeyIsNoticedOnAnOpenConnection(t *testing.T) {
	server := redistest.Start(t)
	conn, _, _ := connectAndLoad(t, nodeAt(t, server.Addr))
	replaceWithForeignHash(server)

	_, err := conn.Record(t.Context())

	assertInvalidNode(t, "Record", err, "its key permitd:state")
}

// A permitd server may be connected long before its next election, for example while it waits for the other nodes.
func TestAForeignKeyThatIsCreatedAfterConnectingIsNoticed(t *testing.T) {
	server := redistest.Start(t)
	conn := connect(t, nodeAt(t, server.Addr))
	server.Do("HSET", "permitd:state", "colour", "blue")

	_, err := conn.Record(t.Context())

	assertInvalidNode(t, "Record", err, "its key permitd:state")
}

func TestAMajorityServesBesideANodeWithForeignData(t *testing.T) {
	servers := []*redistest.Server{redistest.Start(t), redistest.Start(t), redistest.Start(t)}
	first := startPermitd(t, servers...)
	for _, server := range servers {
		server.Await("1", "HEXISTS", "permitd:state", "checksum")
	}
	first.Close()
	replaceWithForeignHash(servers[0])

	next := startPermitd(t, servers...)

	commit(t, testenv.Receive(t, "the next leadership", next.leaderships), map[string]string{"lease": "held"})
	testenv.AwaitText(t, "its key permitd:state", func() string { return next.Nodes()[0].Reason })
	if got := fmt.Sprint(servers[0].Do("HKEYS", "permitd:state")); got != "[colour]" {
		t.Errorf("got the fields %s, want only colour", got)
	}
}
