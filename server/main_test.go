package server

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
)

// This file has the helpers that most tests of the package use. Those for the lease channel are in channel_test.go,
// those for tokens in rest_tokens_test.go, and those for a cluster in cluster_forward_test.go.

// replica is a server of a test, on a port of loopback.
type replica struct {
	*Server
	t   *testing.T
	url string

	// dialContext connects to the server. It is nil for TCP.
	dialContext func(ctx context.Context, network, address string) (net.Conn, error)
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
	t *testing.T, l net.Listener, dial func(context.Context, string, string) (net.Conn, error), nodes []engine.Node,
	change ...func(*Config),
) *replica {
	t.Helper()
	cfg := Config{Engine: engine.Config{Nodes: nodes}, Version: "test", LocalOnly: true}
	if len(nodes) > 1 {
		cfg.Advertise = l.Addr().String()
	}
	for _, c := range change {
		c(&cfg)
	}
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(l) }()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if !s.isDraining() {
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
	scheme := "http://"
	if cfg.TLS != nil {
		scheme = "https://"
	}
	return &replica{Server: s, t: t, url: scheme + l.Addr().String(), dialContext: dial}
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
func (s *replica) status(name string) semaphoreStatus {
	s.t.Helper()
	var found semaphore
	mustUnmarshal(s.t, s.doRequest("GET", "/v1/semaphores/"+name, "").Body.String(), &found)
	return found.Status
}

// mustUnmarshal decodes JSON, or ends the test.
func mustUnmarshal(t *testing.T, text string, into any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), into); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
}

// problemIn decodes the body of an error response.
func problemIn(t *testing.T, text string) problem {
	t.Helper()
	p := problem{busy: &busy{}} // encoding/json cannot allocate an unexported embedded struct.
	mustUnmarshal(t, text, &p)
	return p
}

// assertContains checks that a text has all the parts.
func assertContains(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %.2000s, want %#q in it", text, part)
		}
	}
}

// assertLacks checks that a text has none of the parts.
func assertLacks(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if strings.Contains(text, part) {
			t.Errorf("got %s, want no %#q in it", text, part)
		}
	}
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

// assertEqual compares a value with the wanted one. what names the value in a failure.
func assertEqual[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

// awaitWaiting waits until n requests wait for db.
func (s *replica) awaitWaiting(n int) {
	s.t.Helper()
	testenv.Await(s.t, fmt.Sprint(n, " wait for db"), func() (semaphoreStatus, bool) {
		status := s.status("db")
		return status, status.Waiting == n
	})
}

// awaitFree waits until no permit of db is in use.
func (s *replica) awaitFree() {
	s.t.Helper()
	testenv.Await(s.t, "db is free", func() (semaphoreStatus, bool) {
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

var _ http.Handler = (*Server)(nil)
