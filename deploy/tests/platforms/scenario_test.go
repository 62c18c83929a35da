// Package platforms tests the program as a user would, in a way that works on every system: no shell, no signals, no
// Unix paths.
package platforms

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/engine/testenv"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
	"github.com/permitd/permitd/server/client"
)

var (
	program = flag.String("program", "", "the absolute path of the permitd to test; by default it is built")
	nodes   = flag.String("redis", "",
		"the addresses of three running Redis servers, with commas; by default redis-server is started")
)

func TestTheProgramWorksOnThisSystem(t *testing.T) {
	testenv.Long(t)
	needProgram(t)
	t.Run("serve", testServing)
	t.Run("policies", testPolicies)
	t.Run("restart", testKillAndRestart)
	t.Run("backup", testBackupAndRestore)
	t.Run("failover", testFailover)
	t.Run("notices", testNotices)
}

// needProgram builds the program for this test, unless the flag names one.
func needProgram(t *testing.T) {
	if *program == "" {
		*program = build(t)
		t.Cleanup(func() { *program = "" })
	}
}

// build returns the path of the program.
func build(t *testing.T) string {
	testenv.DependOn(t, "../../..")
	path := filepath.Join(t.TempDir(), "permitd.exe") // Windows needs the suffix, and the others do not mind
	said, err := testenv.Command("go", "build", "-ldflags=-s -w", "-o", path, "../../..").CombinedOutput()
	if err != nil {
		t.Fatalf("building permitd: %v\n%s", err, said)
	}
	return path
}

func testServing(t *testing.T) {
	s := serve(t, "--data", t.TempDir())
	s.want(0, "^permitd ", "version")
	for path, want := range map[string]string{
		"/": "text/html", "/vendor/preact.mjs": "text/javascript", "/docs/": "text/html",
	} {
		if status, contentType := s.get(path); status != http.StatusOK || !strings.HasPrefix(contentType, want) {
			t.Errorf("%s: %d %s, want %s", path, status, contentType, want)
		}
	}
	suggestion := s.AwaitLog(`Try it: \S+ (.*)\n`)
	s.want(0, "", strings.Fields(strings.Replace(suggestion, "sleep 10", "true", 1))...)
}

func testPolicies(t *testing.T) {
	s := serve(t, "--data", t.TempDir())
	file := filepath.Join(t.TempDir(), "remainder.wasm")
	if err := os.WriteFile(file, remainderPolicy(), 0o600); err != nil {
		t.Fatal(err)
	}
	s.want(0, "", "policy", "put", "remainder", file)
	s.want(0, "", "create", "db", "100")
	s.want(0, "", "policy", "bind", "db", "remainder", "--timeout", "500ms")
	s.want(0, "", "acquire", "db=7", "--ttl", "1h")
	s.want(0, `(?m)^db\s+100\s+3\s`, "ls") // 100 % 7 + 1
	s.want(0, "", "policy", "put", "gold", "../../../policies/guests/rust/gold.wasm")
	s.want(0, "^allow 3", "policy", "eval", "builtin:size", "--config", "bytes 1000", "--attr", "bytes=2500")
	if strings.Contains(s.Log(), "interpreted") {
		t.Error("the policies were not compiled")
	}
}

// remainderPolicy weighs a request as limit % permits + 1. Meanwhile it keeps more values than a processor has
// registers, which wazero 1.12.0 gets wrong on arm64.
func remainderPolicy() []byte {
	const live = 24
	var code []byte
	for i := range live {
		code = Cat(code, Local(i%4), Const64(int64(i+2)), Mul64, Local(1), Add64, SetLocal(4+i))
	}
	code = Cat(code, Local(1), Local(0), []byte{0x82}, Const64(0)) // i64.rem_u
	for i := range live {
		code = Cat(code, Local(4+i), Add64)
	}
	code = Cat(code, Local(2), []byte{0x85, 0x50, 0xad}, Add64, Const64(1), Add64) // adds sum == available, which is 0
	m := &Builder{Memories: [][]byte{{0, 1}}}
	weigh := m.Func(strings.Repeat(Int64, 4+live), Int64, code)
	m.Export("memory", 2, 0)
	m.Export("permitd_abi_v1", 0, m.Func("", ""))
	arguments := Cat(Local(0), Local(1), Local(2), Local(3), bytes.Repeat(Const64(0), live))
	m.Export("evaluate", 0, m.Func(strings.Repeat(Int64, 4), Int64, arguments, Call(weigh)))
	return m.Bytes()
}

func testKillAndRestart(t *testing.T) {
	data := t.TempDir()
	s := serve(t, "--data", data)
	lease := s.want(0, "", "acquire", "db", "--limit", "1", "--ttl", "1h")
	s.Kill()
	s = serve(t, "--data", data)
	s.want(75, "", "acquire", "db", "--wait", "0")
	s.want(0, "", "release", lease)
	s.want(0, "", "acquire", "db", "--limit", "1", "--wait", "0")
}

func testBackupAndRestore(t *testing.T) {
	s := serve(t, "--data", t.TempDir())
	file, data := filepath.Join(t.TempDir(), "permitd.backup"), filepath.Join(t.TempDir(), "restored")
	s.want(0, "", "create", "db", "7")
	s.want(0, "", "backup", file)
	s.want(0, "", "resize", "db", "9")
	s.want(0, "", "backup", file) // replaces the first
	s.Kill()
	s.want(0, "", "restore", file, "--data", data, "--wait", "0s")
	s = serve(t, "--data", data)
	s.want(0, "", "acquire", "db=9", "--ttl", "1h")
	s.want(0, `(?m)^db\s+9\s+9\s`, "ls")
}

func testFailover(t *testing.T) {
	flags := []string{"--redis", redisNodes(t), "--redis-prefix", fmt.Sprintf("platforms%d", time.Now().UnixNano())}
	leader := serve(t, flags...)
	follower := serve(t, flags...)
	held := follower.want(0, "", "acquire", "db", "--limit", "1", "--ttl", "1h")
	c, err := client.New(client.Config{URL: follower.URL + "," + leader.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testenv.Patience)
	defer cancel()
	cluster, err := c.Nodes(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if cluster.Leader == follower.URL { // a busy machine can cause an election
		leader, follower = follower, leader
	}
	if cluster.Leader != leader.URL {
		t.Fatalf("the leader is %q, want %q", cluster.Leader, leader.URL)
	}

	leader.Kill()
	killed := time.Now()
	if _, err := c.Acquire(ctx, "other", client.Request{Limit: 1}); err != nil {
		t.Fatal(err)
	}
	t.Logf("the next grant came %v after the kill", time.Since(killed).Round(time.Millisecond))
	follower.want(75, "", "acquire", "db", "--wait", "0")
	follower.want(0, "", "release", held)
	follower.want(0, "", "acquire", "db", "--limit", "1", "--wait", "0")
}

// redisNodes returns the value of --redis. It does without package redistest, which needs the signals of Unix.
func redisNodes(t *testing.T) string {
	if *nodes != "" {
		return *nodes
	}
	testenv.Need(t, "redis-server")
	var addresses []string
	for range 3 {
		address := testenv.Address(t)
		host, port, _ := net.SplitHostPort(address)
		launch.Start(t, exec.Command("redis-server", "--bind", host, "--port", port, "--dir", t.TempDir(),
			"--appendonly", "yes", "--appendfsync", "always"))
		addresses = append(addresses, address)
	}
	return strings.Join(addresses, ",")
}

// server is a running permitd.
type server struct {
	*launch.Server
	t *testing.T
}

// serve starts a server, and waits until it is ready.
func serve(t *testing.T, flags ...string) *server {
	t.Helper()
	s := &server{Server: launch.NewServer(t), t: t}
	s.Addr = "127.0.0.1:0" // The server must pick a port, and print it.
	s.Start(*program, append([]string{"serve"}, flags...)...)
	s.URL = s.AwaitLog(`permitd \S+ on (http://[\d.:]+),`)
	s.AwaitReady()
	return s
}

// get returns the status 0 if the server does not answer.
func (s *server) get(path string) (status int, contentType string) {
	response, err := testenv.HTTP.Get(s.URL + path)
	if err != nil {
		return 0, ""
	}
	defer func() { _ = response.Body.Close() }()
	_, _ = io.Copy(io.Discard, response.Body)
	return response.StatusCode, response.Header.Get("Content-Type")
}

// want runs a command against the server and returns its standard output, which must match the pattern.
func (s *server) want(exitCode int, pattern string, args ...string) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*testenv.Patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, *program, args...)
	var stderr bytes.Buffer
	cmd.Env = append(os.Environ(), "PERMITD_URL="+s.URL)
	cmd.Stderr = &stderr
	stdout, err := cmd.Output()
	if cmd.ProcessState.ExitCode() != exitCode || !regexp.MustCompile(pattern).Match(stdout) {
		s.t.Fatalf("permitd %s: %v, want the exit code %d and %q\n%s%s",
			strings.Join(args, " "), err, exitCode, pattern, stdout, &stderr)
	}
	return strings.TrimSpace(string(stdout))
}
