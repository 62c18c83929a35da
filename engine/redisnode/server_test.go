package redisnode_test

import (
	"context"
	"crypto/tls"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
)

func TestAddresses(t *testing.T) {
	for addr, name := range map[string]string{
		"r1:6379": "r1:6379", "r1": "r1:6379", "redis://r1": "r1:6379", "redis://u:secret@r1:1/2": "r1:1/2", "rediss://r1:7": "r1:7",
		"[::1]:7": "[::1]:7", "": "", "http://r1": "", "redis://u:sec/ret@r1": "", "redis://u:secret@r1/x": "",
		"redis://:secret@r1?db=1": "", "r1:x": "", "redis://r1?password=secret": "", "password=secret": "", "redis://:secret": "", "redis://sec:1#ret@r1": "",
		"valkey://r1": "r1:6379", "VALKEYS://r1/1": "r1:6379/1", "redis://:a+b@r1": "r1:6379", "redis+ring://r1": "",
		"unix:///r.sock": "/r.sock", "unix://:secret@/r.sock?db=2": "/r.sock/2", "unix://run/r.sock": "", "unix://": "", "unix:///r?password=secret": "",
		"redis+sentinel://:a+b@s2+s1:1+[::1]/m/3": "[::1]:26379+s1:1+s2:26379/m/3", "valkeys+sentinel://s/m?sentinel_password=secret": "s:26379/m",
		"redis+sentinel://s": "", "redis+sentinel://s+/m": "", "redis+sentinel://s+s:26379/m": "", "redis+sentinel://s/m?password=secret": "",
		"redis+sentinel://s/m?sentinel_username=u": "s:26379/m", "redis+sentinel://s/m?sentinel_password=": "", "redis+sentinel://sec:1/ret@s": "", "redis+sentinel://s/m/x": "",
		"redis+cluster://c2+c1": "c1:6379+c2:6379/permitd", "rediss+cluster://c/a": "c:6379/a", "redis+cluster://c/a/1": "", "redis+cluster://c/{a}": "",
	} {
		n, err := redisnode.New(redisnode.Config{Addr: addr})
		if name != "" && (err != nil || n.Name() != name) {
			t.Errorf("%q: %v, want the name %s", addr, err, name)
		}
		if name == "" && (err == nil || strings.Contains(err.Error(), "sec")) {
			t.Errorf("%q: %v, want an error without the password", addr, err)
		}
	}
	if _, err := redisnode.New(redisnode.Config{Addr: "r1", Prefix: "a b"}); err == nil {
		t.Error("a prefix with a space was accepted, want an error")
	}
}

func TestSkipVerifyFitsEachAddressWithTLSAndKeepsItsName(t *testing.T) {
	for addr, want := range map[string]string{
		"rediss://:secret@r/2?skip_verify=true":                        "r:6379/2",
		"rediss+cluster://c?skip_verify=1":                             "c:6379/permitd",
		"rediss+sentinel://s/m?sentinel_password=a@b&skip_verify=true": "s:26379/m",
	} {
		n, err := redisnode.New(redisnode.Config{Addr: addr})
		testenv.NoError(t, err)
		if n.Name() != want || !n.SkipsVerify() {
			t.Errorf("%s: got %s and SkipsVerify %t, want %s and true", addr, n.Name(), n.SkipsVerify(), want)
		}
	}
}

func TestAnUnknownOptionIsNamedUnlessItMayBePartOfAPassword(t *testing.T) {
	for addr, want := range map[string]string{
		"rediss://:secret@r?ssl_cert_reqs=none":          "unknown option ssl_cert_reqs (known: login_file, skip_verify)",
		"rediss://r?skip_verify=true&password=sec&sec":   "unknown option password",
		"unix:///r.sock?db=1&protocol=3":                 "unknown option protocol (known: db, login_file)",
		"redis+sentinel://s/m?master_name=m":             "unknown option master_name",
		"redis://r?skip_verify=true":                     "needs rediss://",
		"rediss://r?skip_verify=secret":                  "must be true or false",
		"redis://u:1?sec=sec@r":                          "escape special characters",
		"redis://u:sec@sec?sec&sec@r":                    "escape special characters",
		"redis://u:sec?sec=sec":                          "escape special characters",
		"redis+sentinel://s/m?sentinel_password=a&sec=b": "escape special characters",
	} {
		if _, err := redisnode.New(redisnode.Config{Addr: addr}); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "sec") {
			t.Errorf("%s: got %v, want %q and no part of the password", addr, err, want)
		}
	}
}

func TestAServerThatMayLoseLeasesIsRefused(t *testing.T) {
	_, bus, _ := net.SplitHostPort(testenv.Address(t)) // Redis would add 10000 to its port, and that one is not reserved
	for says, args := range map[string][]string{
		"allkeys-lru":  {"--maxmemory-policy", "allkeys-lru"},
		"replica of":   {"--replicaof", "127.0.0.1 1"},
		"cluster mode": {"--cluster-enabled", "yes", "--cluster-port", bus},
		"password":     {"--requirepass", "secret"},
	} {
		server := redistest.Start(t, args...)
		_, err := node(t, redisnode.Config{Addr: server.Addr}).Connect(t.Context())
		if !errors.Is(err, quorum.ErrInvalidNode) || !strings.Contains(err.Error(), says) {
			t.Errorf("Connect to a Redis with %v: %v, want an ErrInvalidNode with %q", args, err, says)
		}
	}
}

func TestAWrongPasswordIsNamedAndNotShown(t *testing.T) {
	server := redistest.Start(t, "--requirepass", "secret")
	_, err := node(t, redisnode.Config{Addr: "redis://:secrets@" + server.Addr}).Connect(t.Context())
	if !errors.Is(err, quorum.ErrInvalidNode) || !strings.Contains(err.Error(), "password") || strings.Contains(err.Error(), "secret") {
		t.Errorf("Connect: %v, want an ErrInvalidNode that says 'password' and does not show it", err)
	}
	conn, err := node(t, redisnode.Config{Addr: "redis://:secret@" + server.Addr + "/3"}).Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
}

// rights are what the documentation tells people to allow.
var rights = strings.Fields("+evalsha +script|load +info +config|get +hget +hmget +hlen +hscan +hset +hdel +unlink +rename +time")

func TestAMissingRightIsNamed(t *testing.T) {
	server := redistest.Start(t)
	allow := func(rights []string) {
		t.Helper()
		command := []any{"ACL", "SETUSER", "permitd", "reset", "on", ">pw", "~permitd:*"}
		for _, right := range rights {
			command = append(command, right)
		}
		if err := admin(t, server).Do(t.Context(), command...).Err(); err != nil {
			t.Fatal(err)
		}
	}
	n := node(t, redisnode.Config{Addr: "redis://permitd:pw@" + server.Addr})
	for i, right := range rights {
		allow(slices.Delete(slices.Clone(rights), i, i+1))
		conn, err := n.Connect(t.Context())
		if right == "+config|get" { // it only tells whether the node is durable
			if err != nil {
				t.Errorf("without %s: %v, want no error", right, err)
			} else {
				_ = conn.Close()
			}
		} else if !errors.Is(err, quorum.ErrInvalidNode) || !strings.Contains(strings.ToLower(err.Error()), right[1:]) {
			t.Errorf("without %s: %v, want an ErrInvalidNode that names the command", right, err)
		}
	}

	allow(rights)
	conn, p, last := filled(t, n)
	next := quorum.Last{Term: 1, Number: 2}
	write := func() error {
		return conn.Write(t.Context(), p, last, next, []quorum.Entry{{Key: "a", Value: "1"}, {Key: "b", Value: ""}})
	}
	if err := write(); err != nil {
		t.Errorf("with all rights: %v", err)
	}
	if _, _, _, err := conn.Read(t.Context(), p, "", false); err != nil {
		t.Errorf("with all rights: %v", err)
	}
	allow(slices.DeleteFunc(slices.Clone(rights), func(right string) bool { return right == "+hset" }))
	last, next = next, quorum.Last{Term: 1, Number: 3}
	if err := write(); !errors.Is(err, quorum.ErrInvalidNode) {
		t.Errorf("without +hset: %v, want ErrInvalidNode", err)
	}
	if record, err := conn.Record(t.Context()); err != nil || record.Last != last || !record.Remembers {
		t.Errorf("something was half-done: %+v, %v", record, err)
	}
}

func TestErrorsOfRedisSayWhatToDoAndNothingIsHalfDone(t *testing.T) {
	for _, test := range []struct {
		says        string
		break_, fix []any
	}{
		{"permitd needs masters", []any{"REPLICAOF", "127.0.0.1", "1"}, []any{"REPLICAOF", "NO", "ONE"}},
		{"min-replicas-to-write", []any{"CONFIG", "SET", "min-replicas-to-write", "1"}, []any{"CONFIG", "SET", "min-replicas-to-write", "0"}},
		{"loaded again", []any{"SCRIPT", "FLUSH"}, []any{"PING"}},
	} {
		server := redistest.Start(t)
		n := node(t, redisnode.Config{Addr: server.Addr})
		conn, p, last := filled(t, n)
		do := func(command []any) {
			t.Helper()
			if err := admin(t, server).Do(t.Context(), command...).Err(); err != nil {
				t.Fatal(err)
			}
		}
		next := quorum.Last{Term: 1, Number: 2}
		batch := []quorum.Entry{{Key: "a", Value: "1"}, {Key: "b", Value: "1"}}
		do(test.break_)
		if err := conn.Write(t.Context(), p, last, next, batch); err == nil || !strings.Contains(err.Error(), test.says) {
			t.Errorf("after %v: %v, want an error with %q", test.break_, err, test.says)
		}
		do(test.fix)
		again, err := n.Connect(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if record, err := again.Record(t.Context()); err != nil || record.Last != last {
			t.Errorf("after %v: %+v, %v; want the last batch %v", test.fix, record, err, last)
		}
		err = again.Write(t.Context(), p, last, next, batch)
		if test.break_[0] == "REPLICAOF" { // what it has may be another server's now
			if !errors.Is(err, quorum.ErrRefused) {
				t.Errorf("after %v: %v, want ErrRefused", test.fix, err)
			}
		} else if err != nil {
			t.Errorf("after %v: %v, want no error", test.fix, err)
		}
		_ = again.Close()
	}
}

func TestAFullDiskIsNamed(t *testing.T) {
	server := redistest.Start(t, "--save", "3600 1")
	conn, p, last := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
	client := admin(t, server)
	if err := os.RemoveAll(server.Dir); err != nil { // as bad as a full disk
		t.Fatal(err)
	}
	_ = client.BgSave(t.Context()) // fails in the background
	awaitInfo(t, client, "rdb_last_bgsave_status:err")
	err := conn.Write(t.Context(), p, last, quorum.Last{Term: 1, Number: 2}, []quorum.Entry{{Key: "a", Value: "1"}})
	if err == nil || !strings.Contains(err.Error(), "the disk may be full") {
		t.Errorf("Write after a failed save: %v, want an error with 'the disk may be full'", err)
	}
}

func TestABackupIsNoLossOfMemory(t *testing.T) {
	server := redistest.Start(t)
	n := node(t, redisnode.Config{Addr: server.Addr})
	conn, _, _ := filled(t, n)
	host, port, _ := strings.Cut(server.Addr, ":")
	backup := redistest.Start(t, "--replicaof", host+" "+port, "--repl-diskless-load", "swapdb")
	awaitInfo(t, admin(t, backup), "master_link_status:up")
	again, err := n.Connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = again.Close() }()
	for _, c := range []quorum.Conn{conn, again} {
		if record, err := c.Record(t.Context()); err != nil || !record.Remembers {
			t.Errorf("Record = %+v, %v; want a node that remembers", record, err)
		}
	}
}

// The server takes a new master_replid between the two connections, while it has no promise from which they could take one name for its run.
func TestAReportOnAnOlderConnectionLeavesANodeThatRemembersAlone(t *testing.T) {
	server := redistest.Start(t)
	n := node(t, redisnode.Config{Addr: server.Addr})
	follower, err := n.Connect(t.Context())
	testenv.NoError(t, err)
	defer func() { _ = follower.Close() }()
	host, port, _ := strings.Cut(server.Addr, ":")
	backup := redistest.Start(t, "--replicaof", host+" "+port, "--repl-diskless-load", "swapdb")
	awaitInfo(t, admin(t, backup), "master_link_status:up")
	leader, _, _ := filled(t, n)
	testenv.NoError(t, follower.(quorum.Reporter).Report(t.Context(), quorum.Report{Seen: true}, false))
	if record, err := leader.Record(t.Context()); err != nil || !record.Remembers {
		t.Errorf("Record = %+v, %v; want a node that remembers", record, err)
	}
}

func TestAConnectionThatBrokeStaysBroken(t *testing.T) {
	server := redistest.Start(t)
	conn, _, _ := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
	server.Restart()
	for range 3 {
		if record, err := conn.Record(t.Context()); err == nil {
			t.Errorf("it came back by itself: %+v", record)
		}
	}
}

func TestASilentServerIsLeftWhenTheContextEnds(t *testing.T) {
	server := redistest.Start(t)
	n := node(t, redisnode.Config{Addr: server.Addr})
	conn, _, _ := filled(t, n)
	server.Pause()
	defer server.Resume()
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(20*time.Millisecond, cancel)
	if _, err := conn.Record(ctx); err == nil {
		t.Error("a paused server answered")
	}
	ctx, cancel = context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	if _, err := n.Connect(ctx); err == nil {
		t.Error("a paused server answered")
	}
}

func TestAppendfsyncThatChangesEndsTheConnection(t *testing.T) {
	server := redistest.Start(t, "--appendonly", "yes", "--appendfsync", "always")
	conn, _, _ := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
	if record, err := conn.Record(t.Context()); err != nil || !record.Durable {
		t.Fatalf("Record = %+v, %v; want a durable node", record, err)
	}
	if err := admin(t, server).ConfigSet(t.Context(), "appendfsync", "everysec").Err(); err != nil {
		t.Fatal(err)
	}
	if record, err := conn.Record(t.Context()); err == nil {
		t.Errorf("it may lose writes now, and goes on: %+v", record)
	}
}

func TestTheStateIsATable(t *testing.T) {
	server := redistest.Start(t)
	filled(t, node(t, redisnode.Config{Addr: server.Addr}))
	if encoding := admin(t, server).ObjectEncoding(t.Context(), "permitd:state").Val(); encoding != "hashtable" {
		t.Errorf("it is a %s, which is slow to change; want a hashtable", encoding)
	}
}

func TestACertificateMustBeSignedByTheGivenCA(t *testing.T) {
	server := redistest.Start(t)
	web := httptest.NewTLSServer(nil) // has a certificate
	defer web.Close()
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: web.TLS.Certificates})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	go func() { // ends with the listener
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			redis, err := net.Dial("tcp", server.Addr)
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(redis, conn); _ = redis.Close() }()
			go func() { _, _ = io.Copy(conn, redis); _ = conn.Close() }()
		}
	}()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: web.Certificate().Raw})
	if err := os.WriteFile(ca, certificate, 0o600); err != nil {
		t.Fatal(err)
	}
	addr := "rediss://" + listener.Addr().String()
	if _, err := node(t, redisnode.Config{Addr: addr}).Connect(t.Context()); err == nil {
		t.Error("a certificate that nobody has signed is accepted")
	}
	filled(t, node(t, redisnode.Config{Addr: addr, CA: ca}))
}

func TestABusyServerIsNamed(t *testing.T) {
	server := redistest.Start(t, "--busy-reply-threshold", "1")
	conn, p, last := filled(t, node(t, redisnode.Config{Addr: server.Addr}))
	client := admin(t, server)
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { _ = client.Eval(context.Background(), "while true do end", nil).Err() })
	defer client.ScriptKill(context.Background())
	var err error
	testenv.Await(t, "a write fails", func() (quorum.Last, bool) {
		next := quorum.Last{Term: last.Term, Number: last.Number + 1}
		err = conn.Write(t.Context(), p, last, next, nil)
		last = next
		return last, err != nil
	})
	if !strings.Contains(err.Error(), "SCRIPT KILL") {
		t.Errorf("got the error %v, want one that names SCRIPT KILL", err)
	}
}

// awaitInfo waits until a server's INFO has a text.
func awaitInfo(t *testing.T, client *redis.Client, text string) {
	t.Helper()
	testenv.Await(t, "INFO has "+text, func() (string, bool) {
		info := client.Info(t.Context()).Val()
		return info, strings.Contains(info, text)
	})
}
