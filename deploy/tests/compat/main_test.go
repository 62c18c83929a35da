// Package compat guards two promises: what any release stored opens whole, and a program that follows the last release's
// user docs keeps working. Its tests take the released programs and clients from the git history.
package compat

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/permitd/permitd/deploy/internal/launch"
	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
)

const waitTimeout = testenv.Patience

// current is this tree's program, for which the test binary stands in.
var current string

func TestMain(m *testing.M) {
	current = launch.ActAsPermitd()
	m.Run()
}

// must is for the set-up, where an error says nothing about permitd.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func readFile(path string) string { return string(must(os.ReadFile(path))) }

// run runs a program to its end, checks the exit code and returns the output.
func run(t *testing.T, code int, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	return runIn(ctx, t, code, program, args...)
}

// compile runs a compiler, or go run. It has no deadline, because a slow machine may need long.
func compile(t *testing.T, program string, args ...string) {
	t.Helper()
	runIn(t.Context(), t, 0, program, args...)
}

func runIn(ctx context.Context, t *testing.T, code int, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.WaitDelay = waitTimeout // for children that keep its output open
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code {
		t.Fatalf("%s %q: %v, want exit code %d\n%s", program, args, err, code, out)
	}
	return string(out)
}

// server is a permitd of any release, to which a test sends requests.
type server struct {
	t       *testing.T
	url     string
	process *launch.Server
}

// start starts a server, and waits until it is ready.
func start(t *testing.T, program string, args ...string) *server {
	t.Helper()
	process := launch.NewServer(t)
	process.Start(program, args...)
	process.AwaitReady()
	return &server{t: t, url: process.URL, process: process}
}

func (s *server) kill() { s.process.Kill() }

// request sends "METHOD /path".
func (s *server) request(line, body string) (status int, answer string) {
	s.t.Helper()
	method, path, _ := strings.Cut(line, " ")
	response, err := testenv.HTTP.Do(must(http.NewRequest(method, s.url+path, strings.NewReader(body))))
	testenv.NoError(s.t, err)
	defer func() { _ = response.Body.Close() }()
	return response.StatusCode, string(must(io.ReadAll(response.Body)))
}

// expect checks the status of a request. It repeats one that gets 503, as the API tells every client to: a server
// answers so while it compiles a policy or elects a leader, and a released one cannot be changed.
func (s *server) expect(want int, line, body string) document {
	s.t.Helper()
	var status int
	var answer string
	testenv.Await(s.t, line+" is answered", func() (string, bool) {
		status, answer = s.request(line, body)
		return answer, status != http.StatusServiceUnavailable
	})
	if status != want {
		s.t.Fatalf("%s %.80q: %d %s, want %d", line, body, status, answer, want)
	}
	return flatten(answer)
}

// document has the scalars of a JSON value by their path, such as "items.0.name".
type document map[string]any

func flatten(text string) document {
	d := document{}
	var walk func(path string, v any)
	walk = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			for key, member := range v {
				walk(path+"."+key, member)
			}
		case []any:
			for i, item := range v {
				walk(fmt.Sprint(path, ".", i), item)
			}
		default:
			d[strings.TrimPrefix(path, ".")] = v
		}
	}
	var v any
	if json.Unmarshal([]byte(text), &v) == nil {
		walk("", v)
	}
	return d
}

func (d document) text(path string) string { return fmt.Sprint(d[path]) }

func (d document) number(path string) float64 {
	n, _ := d[path].(float64)
	return n
}

// has checks pairs such as "status.in_use=1".
func (d document) has(t *testing.T, pairs ...string) {
	t.Helper()
	for _, pair := range pairs {
		if path, want, _ := strings.Cut(pair, "="); d.text(path) != want {
			t.Errorf("%s is %v, want %s, in %v", path, d[path], want, d)
		}
	}
}

// guest returns a compiled example policy of a release.
func guest(r released.Release, name string) string {
	return readFile(filepath.Join(must(r.Source()), "policies/guests", name))
}
