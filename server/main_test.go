package server

import (
	"context"
	"fmt"
	"net"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/assert"
)

// This file has the helpers that most tests of the package use. Those for the lease channel are in channel_test.go,
// those for tokens in rest_tokens_test.go, and those for a cluster in cluster_forward_test.go.

// replica is a server of a test, on a port of loopback.
type replica struct {
	*Server
	t   *testing.T
	url string
	// config is what the server was started with.
	config Config
	// stopped is true once Shutdown has been called.
	stopped atomic.Bool
	// dialContext connects to the server. It is nil for TCP.
	dialContext dialFunc
}

// serve starts a server on a node in memory. It is stopped with the test.
func serve(t *testing.T, change ...func(*Config)) *replica {
	t.Helper()
	return serveOn(t, []engine.Node{quorum.NewMemory("memory")}, change...)
}

// serveOn starts a server on the given nodes, which other replicas may share.
func serveOn(t *testing.T, nodes []engine.Node, change ...func(*Config)) *replica {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return serveAt(t, l, nil, nodes, change...)
}

// serveAt starts a server on a listener, and waits until it is ready. dial reaches that listener, and is nil for TCP.
func serveAt(
	t *testing.T, l net.Listener, dial dialFunc, nodes []engine.Node, change ...func(*Config),
) *replica {
	t.Helper()
	cfg := Config{Engine: engine.Config{Nodes: nodes}, Version: "test", LocalOnly: true}
	if len(nodes) > 1 {
		cfg.Advertise = l.Addr().String()
	}
	for _, c := range change {
		c(&cfg)
	}
	started, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	scheme := "http://"
	if cfg.TLS != nil {
		scheme = "https://"
	}
	s := &replica{Server: started, t: t, url: scheme + l.Addr().String(), config: cfg, dialContext: dial}
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(l) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if !s.stopped.Load() {
			if err := s.Shutdown(ctx); err != nil {
				t.Error("shutdown:", err)
			}
		}
		if err := testenv.Receive(t, "Serve returns", ended); err != nil {
			t.Error("serve:", err)
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := s.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	return s
}

// Shutdown stops the server before the test ends.
func (s *replica) Shutdown(ctx context.Context) error {
	s.stopped.Store(true)
	return s.Server.Shutdown(ctx)
}

// doRequest passes a request to the handler, without a connection. Headers are "Name: value".
func (s *replica) doRequest(method, target, body string, headers ...string) *httptest.ResponseRecorder {
	s.t.Helper()
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.Host, r.RemoteAddr = "127.0.0.1:7707", "127.0.0.1:50000"
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		if name == "Host" {
			r.Host = value
			continue
		}
		r.Header.Add(name, value)
	}
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)
	return w
}

// expectStatus makes a request, checks the status of its response, and returns the body.
func (s *replica) expectStatus(status int, method, target, body string, headers ...string) string {
	s.t.Helper()
	w := s.doRequest(method, target, body, headers...)
	if w.Code != status {
		s.t.Errorf("%s %s %s: %d %s, want %d", method, target, body, w.Code, w.Body, status)
	}
	return strings.TrimSpace(w.Body.String())
}

// mustAcquire acquires a permit at once and returns the lease string.
func (s *replica) mustAcquire(name, parameters string) string {
	s.t.Helper()
	return s.expectStatus(200, "POST", "/v1/semaphores/"+name+"/acquire", parameters, "Accept: text/plain")
}

// status returns the status of a semaphore.
func (s *replica) status(name string) api.SemaphoreStatus {
	s.t.Helper()
	var found api.Semaphore
	assert.MustUnmarshal(s.t, s.doRequest("GET", "/v1/semaphores/"+name, "").Body.String(), &found)
	return found.Status
}

// problemIn decodes the body of an error response.
func problemIn(t *testing.T, text string) api.Problem {
	t.Helper()
	p := api.Problem{Busy: &api.Busy{}} // A test may read the fields of Busy in any problem.
	assert.MustUnmarshal(t, text, &p)
	return p
}

// hasFields compares those fields of a message that want names. Numbers are float64.
func hasFields(t *testing.T, m, want message) {
	t.Helper()
	got := message{}
	for field := range want {
		got[field] = m[field]
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("fields of %v (-want +got):\n%s", m, diff)
	}
}

// assertHasText checks that a field of a message is a string, and not empty.
func assertHasText(t *testing.T, m message, field string) {
	t.Helper()
	if text, _ := m[field].(string); text == "" {
		t.Errorf("got %v, want a text in %s", m, field)
	}
}

// assertAtLeast checks that a field of a message is a number, and at least least.
func assertAtLeast(t *testing.T, m message, field string, least float64) {
	t.Helper()
	if number, ok := m[field].(float64); !ok || number < least {
		t.Errorf("got %v, want a %s of at least %v", m, field, least)
	}
}

// awaitWaiting waits until n requests wait for db.
func (s *replica) awaitWaiting(n int) {
	s.t.Helper()
	testenv.Await(s.t, fmt.Sprint(n, " wait for db"), func() (api.SemaphoreStatus, bool) {
		status := s.status("db")
		return status, status.Waiting == n
	})
}

// awaitFree waits until no permit of db is in use.
func (s *replica) awaitFree() {
	s.t.Helper()
	testenv.Await(s.t, "db is free", func() (api.SemaphoreStatus, bool) {
		status := s.status("db")
		return status, status.InUse == 0
	})
}

// awaitOK waits until a GET answers 200.
func (s *replica) awaitOK(target string, headers ...string) {
	s.t.Helper()
	testenv.Await(s.t, target+" answers 200", func() (string, bool) {
		w := s.doRequest("GET", target, "", headers...)
		return fmt.Sprint(w.Code, " ", w.Body), w.Code == 200
	})
}

// awaitText waits until the answer to a GET contains a text. Each answer must be a 200.
func (s *replica) awaitText(text, target string, headers ...string) {
	s.t.Helper()
	testenv.AwaitText(s.t, text, func() string { return s.expectStatus(200, "GET", target, "", headers...) })
}
