package redisnode_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

// A durable node is trusted after a restart. With no-appendfsync-on-rewrite, Redis can lose acknowledged writes in
// spite of appendfsync always.
func TestAServerThatSkipsFlushesDuringARewriteIsNotDurable(t *testing.T) {
	t.Parallel()
	for skips, want := range map[string]bool{"no": true, "yes": false} {
		server := redistest.Start(t,
			"--appendonly", "yes", "--appendfsync", "always", "--no-appendfsync-on-rewrite", skips)
		conn, _, _ := connectAndLoad(t, nodeAt(t, server.Addr))
		if record, err := conn.Record(t.Context()); err != nil || record.Durable != want {
			t.Errorf("with no-appendfsync-on-rewrite %s: Durable = %t, %v; want %t", skips, record.Durable, err, want)
		}
		if got := mustRecord(t, conn).NotDurable; strings.Contains(got, "no-appendfsync-on-rewrite") == want {
			t.Errorf("with no-appendfsync-on-rewrite %s: got the reason %q, want the setting only with yes", skips, got)
		}
	}
}

// A promoted Redis replica has no replicas and the right settings, so nothing else tells an operator what is wrong.
func TestAFormerReplicaSaysWhyItIsNotDurable(t *testing.T) {
	t.Parallel()
	server := startFlushing(t)
	server.Do("REPLICAOF", "127.0.0.1", strings.TrimPrefix(startFlushing(t).Addr, "127.0.0.1:"))
	server.Do("REPLICAOF", "NO", "ONE")

	got := mustRecord(t, connect(t, nodeAt(t, server.Addr)))

	const want = "it does not count as durable, because it uses or has used replication"
	if got.Durable || got.NotDurable != want || got.NotDurableIfDeclared != want {
		t.Errorf("got Durable = %t and the reasons %q and %q, want false and twice %q",
			got.Durable, got.NotDurable, got.NotDurableIfDeclared, want)
	}
}

// startFlushing starts a Redis with appendfsync always. Its user "manual" has the manual's rights, and its user
// "blocked" may not run CONFIG. Neither has a password.
func startFlushing(t *testing.T, args ...string) *redistest.Server {
	line := "--appendonly yes --appendfsync always --user blocked on nopass ~* +@all -config " +
		"--user manual on nopass ~permitd:* " + strings.Join(documentedRights, " ")
	return redistest.Start(t, append(strings.Fields(line), args...)...)
}

// poseAs returns an address at which INFO has these lines in place of its own versions.
func poseAs(t *testing.T, server *redistest.Server, lines ...string) string {
	return disguise(t, server,
		"valkey_version:", "other:", "redis_version:", strings.Join(lines, "\r\n")+"\r\nother:")
}

func TestIOThreadsEndDurabilityOnlyInVersionsThatAnswerBeforeTheyFlush(t *testing.T) {
	t.Parallel()
	servers := map[int]*redistest.Server{1: startFlushing(t), 2: startFlushing(t, "--io-threads", "2")}
	for versions, answersEarly := range map[string]bool{
		"redis_version:7.0.15":                      false,
		"redis_version:8.0.3":                       false,
		"redis_version:8.1.240":                     true, // Release candidates are numbered below their release.
		"redis_version:8.10.0":                      true,
		"redis_version:10.0.0":                      true,
		"redis_version:7.2.4 valkey_version:8.1.0":  false,
		"redis_version:7.2.4 valkey_version:9.0.3":  false,
		"redis_version:7.2.4 valkey_version:9.1.0":  true,
		"redis_version:7.2.4 valkey_version:custom": true,
	} {
		for threads, server := range servers {
			addr := poseAs(t, server, strings.Fields(versions)...)

			got := mustRecord(t, connect(t, nodeAt(t, "redis://manual@"+addr)))

			want := threads == 1 || !answersEarly
			if got.Durable != want || strings.Contains(got.Warning, "io-threads") == want {
				t.Errorf("%s with %d threads: got Durable = %t and the warning %q, want %t and a warning only if false",
					versions, threads, got.Durable, got.Warning, want)
			}
		}
	}
}

// A node is intact after a restart only if it was durable both before and after it. The operator's word stands in for
// a blocked CONFIG, but does not count against I/O threads that CONFIG or INFO shows.
func TestARestartWithIOThreadsOnEitherSideCountsAsALoss(t *testing.T) {
	t.Parallel()
	redis := []string{"redis_version:8.8.0", "io_thread_1:clients=1,reads=1,writes=0"}
	valkey := []string{"redis_version:7.2.4\r\nvalkey_version:9.1.0", "used_active_time_io_thread_1:0.000000"}
	for name, test := range map[string]struct {
		user     string
		declared bool
		// info has the lines of INFO with the version and, unless CONFIG is to show the threads, with a thread.
		info []string
	}{
		"with CONFIG":                     {"manual", false, redis[:1]},
		"declared, with CONFIG":           {"manual", true, redis[:1]},
		"declared, Redis without CONFIG":  {"blocked", true, redis},
		"declared, Valkey without CONFIG": {"blocked", true, valkey},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := startFlushing(t)
			before := 0
			for i, threads := range []int{1, 1, 2, 2, 1, 1} {
				server.Restart("--io-threads", fmt.Sprint(threads))
				info := test.info
				if threads == 1 {
					info = info[:1]
				}
				conn := connect(t, nodeAt(t, "redis://"+test.user+"@"+poseAs(t, server, info...)))
				vote := quorum.Vote{Term: int64(i + 1), ServerID: "me"}

				got, err := conn.RequestVote(t.Context(), vote, quorum.Cluster{Name: "a", Durable: test.declared})

				if want := before == 1 && threads == 1; err != nil || got.Intact != want {
					t.Errorf("from %d to %d threads: Intact = %t, %v; want %t",
						before, threads, got.Intact, err, want)
				}
				testenv.NoError(t, conn.Put(t.Context(), vote, 0, nil))
				testenv.NoError(t, conn.End(t.Context(), vote, 1, quorum.Last{Term: vote.Term, Number: 1}))
				before = threads
			}
		})
	}
}

// Valkey can start its threads while it runs. The vote says that the node is durable, so a new vote is needed.
func TestIOThreadsThatStartEndTheConnectionOfADeclaredNode(t *testing.T) {
	t.Parallel()
	server := startFlushing(t)
	// The test cannot rely on Valkey, so a setting that INFO shows poses as the thread.
	addr := disguise(t, server, "valkey_version:", "other:", "redis_version:", "redis_version:8.8.0\r\nother:",
		"configured_hz:11", "io_thread_1:clients=1")
	conn := connect(t, nodeAt(t, "redis://blocked@"+addr))
	vote := quorum.Vote{Term: 1, ServerID: "me"}
	_, err := conn.RequestVote(t.Context(), vote, quorum.Cluster{Name: "a", Durable: true})
	testenv.NoError(t, err)
	mustRecord(t, conn)

	server.Do("CONFIG", "SET", "hz", "11")

	if _, err := conn.Record(t.Context()); err == nil || !strings.Contains(err.Error(), "io-threads") {
		t.Errorf("got the error %v, want one that names io-threads", err)
	}
}
