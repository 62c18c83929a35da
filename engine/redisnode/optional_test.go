package redisnode_test

import (
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
)

func TestADeniedConfigGetIsSentAgainOnlyAfterAMinute(t *testing.T) {
	t.Parallel()
	server := startFlushing(t)
	conn := connect(t, nodeAt(t, "redis://blocked@"+server.Addr))
	expectDenials := func(want int) {
		t.Helper()
		for range 5 {
			mustRecord(t, conn)
		}
		if got := commandStat(server, "config|get", "rejected_calls"); got != want {
			t.Errorf("got %d denials, want %d", got, want)
		}
	}

	expectDenials(1)
	redisnode.AgeRefusal(conn, time.Minute)
	expectDenials(2)

	server.Do("ACL", "SETUSER", "blocked", "+config|get")
	redisnode.AgeRefusal(conn, time.Minute)
	_, err := conn.Record(t.Context())
	assertErrorContains(t, "a poll with the new right", err, "was changed")
	if !mustRecord(t, connect(t, nodeAt(t, "redis://blocked@"+server.Addr))).Durable {
		t.Error("the next connection finds a node that is not durable, want a durable one")
	}
}

func TestADeniedClusterNodesIsNotSentInEachLookup(t *testing.T) {
	t.Parallel()
	member := redistest.StartCluster(t, 1, 0)[0]
	member.Do("ACL", "SETUSER", "narrow", "on", "nopass", "~*", "+@all", "-cluster")
	n := nodeAt(t, "redis+cluster://narrow@"+member.Addr)
	began := time.Now()

	for range 5 {
		awaitConnect(t, n)
	}

	got := commandStat(member, "cluster|nodes", "rejected_calls")
	if want := 1 + int(time.Since(began).Minutes()); got < 1 || got > want {
		t.Errorf("got %d denials, want one in each minute", got)
	}
}
