package redisnode_test

import (
	"cmp"
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/quorum/nodetest"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

func TestRedisNodesAreNodes(t *testing.T) {
	for name, args := range map[string][]string{
		"in memory": nil,
		"durable":   {"--appendonly", "yes", "--appendfsync", "always"},
	} {
		t.Run(name, func(t *testing.T) {
			nodetest.Run(t, func(t *testing.T) nodetest.Subject {
				server := redistest.Start(t, args...)
				admin := admin(t, server)
				do := func(command ...any) {
					t.Helper()
					if err := admin.Do(context.Background(), command...).Err(); err != nil {
						t.Fatalf("%v: %v", command, err)
					}
				}
				s := nodetest.Subject{
					Node:    node(t, redisnode.Config{Addr: server.Addr}),
					Restart: func() { server.Restart() },
					Delete:  func(key string) { do("HDEL", "permitd:state", key) },
					Empty:   func() { do("FLUSHALL") },
				}
				if args == nil {
					s.Restart = func() {
						do("SAVE")
						server.Restart()
					}
					s.Revert = func(after func()) {
						do("SAVE")
						after()
						server.Restart()
					}
				}
				return s
			})
		})
	}
}

func node(t testing.TB, c redisnode.Config) *redisnode.Node {
	t.Helper()
	n, err := redisnode.New(c)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func admin(t *testing.T, server *redistest.Server) *redis.Client {
	t.Helper()
	client := redis.NewClient(&redis.Options{Addr: server.Addr})
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// filled connects to an empty node, and loads an empty state.
func filled(t testing.TB, n *redisnode.Node) (quorum.Conn, quorum.Promise, quorum.Last) {
	t.Helper()
	conn, err := n.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() }) // a test may have broken it
	record, err := conn.Record(t.Context())
	p, last := quorum.Promise{Term: record.Promised.Term + 1, Replica: "me"}, quorum.Last{Term: 1, Number: 1}
	if err == nil {
		_, err = conn.Promise(t.Context(), p, quorum.Cluster{Name: "a"})
	}
	if err = cmp.Or(err, conn.Put(t.Context(), p, 0, nil), conn.End(t.Context(), p, 1, last)); err != nil {
		t.Fatal(err)
	}
	return conn, p, last
}

func TestANodeKeepsTheWitnessesOfTheNewestVote(t *testing.T) {
	for name, n := range map[string]quorum.Node{
		"Redis":  node(t, redisnode.Config{Addr: redistest.Start(t).Addr}),
		"memory": quorum.NewMemory("memory"),
	} {
		conn, err := n.Connect(t.Context())
		testenv.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		report := func(newest, vote, rival int64, witnesses string) quorum.Report {
			return quorum.Report{Seen: true, Newest: newest, WitnessTerm: vote, RivalTerm: rival, Witnesses: witnesses}
		}
		const large = 1 << 50
		for _, step := range []struct{ sent, want quorum.Report }{
			{report(9, 9, 9, "old"), report(9, 9, 9, "old")},
			{report(8, 10, 3, "bb"), report(9, 10, 3, "bb")},
			{report(8, 10, 4, "b"), report(9, 10, 4, "b bb")},
			{report(8, 10, 0, "bb"), report(9, 10, 4, "b bb")},
			{report(large, 9, 9, "late"), report(large, 10, 4, "b bb")},
			{report(8, large, large, "a"), report(large, large, large, "a")},
		} {
			testenv.NoError(t, conn.(quorum.Reporter).Report(t.Context(), step.sent, false))
			if record, err := conn.Record(t.Context()); err != nil || record.Report != step.want {
				t.Errorf("%s after %+v: got %+v, %v; want %+v", name, step.sent, record.Report, err, step.want)
			}
		}
	}
}

func TestANodeKeepsWhatWasGivenUpLastBesideAReportThatEarlierReleasesRead(t *testing.T) {
	server := redistest.Start(t)
	conn, _, _ := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
	admin := admin(t, server)
	if err := admin.FlushAll(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	want := quorum.Report{Seen: true, Term: 7, GivenUp: "r1:6379\n/run/my redis.sock", GivenUpAt: 100}
	for _, report := range []quorum.Report{{Seen: true, GivenUp: "r2:6379", GivenUpAt: 200}, want, {Seen: true}} {
		if err := conn.(quorum.Reporter).Report(t.Context(), report, false); err != nil {
			t.Fatal(err)
		}
	}
	if record, err := conn.Record(t.Context()); err != nil || record.Report != want {
		t.Errorf("got the report %+v and the error %v, want %+v", record.Report, err, want)
	}
	if got := admin.HGet(t.Context(), "permitd:state", ".report").Val(); got != "0 7" {
		t.Errorf("got %q in .report, want 0 7", got)
	}
}
