package server

import (
	"net/http"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/admission"
	"github.com/permitd/permitd/server/internal/assert"
)

// These tests cover health checks and common headers. s.dial opens a TCP connection and sends a text over it, and
// s.open opens a lease channel.

// Silent connections fill the limit, and then the spare connections beyond it three times over.
func TestHealthChecksAreAnsweredWithAllConnectionsInUse(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *Config) { c.MaxConnections = 10 })
	for range 10 {
		s.dial("")
	}
	for range 3 * admission.SpareMax {
		s.dial("")
	}

	client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: time.Minute}
	for path, want := range map[string]int{"/healthz": 200, "/readyz": 200, "/v1/semaphores": 503} {
		response, err := client.Get(s.url + path)
		if err != nil {
			t.Fatal(err)
		}
		_ = response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s: got %s, want %d", path, response.Status, want)
		}
	}
	s.open().expectClose(websocket.CloseTryAgainLater)
}

func TestHEADAndRequestIDs(t *testing.T) {
	t.Parallel()
	s := serve(t)
	w := s.doRequest("HEAD", "/healthz", "", "X-Request-Id: mine")
	assert.Equal(t, "status", w.Code, 200)
	assert.Equal(t, "X-Request-Id", w.Header().Get("X-Request-Id"), "mine")
	assert.Equal(t, "Cache-Control", w.Header().Get("Cache-Control"), "no-store")
	assert.Equal(t, "X-Content-Type-Options", w.Header().Get("X-Content-Type-Options"), "nosniff")

	w = s.doRequest("GET", "/healthz", "", "X-Request-Id: a b")
	if id := w.Header().Get("X-Request-Id"); id == "a b" || id == "" {
		t.Errorf("got the request id %q, want a new one in place of the invalid one", id)
	}

	for _, path := range []string{"/openapi.json", "/channel.schema.json", "/import.schema.json"} {
		s.expectStatus(200, "GET", path, "")
	}
}

func TestAServerThatStopsIsHealthyButNotReadyUntilItsLastRequestIsDone(t *testing.T) {
	t.Parallel()
	s := serve(t)
	// This request stays under way, since only 3 of its 7 bytes are sent.
	upload := s.dial("POST /v1/semaphores/db/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: 7\r\n\r\nlim")
	testenv.AwaitEqual(t, "one request has begun", 1, s.InFlight)

	stopped := make(chan error, 1)
	go func() { stopped <- s.Shutdown(t.Context()) }()
	testenv.AwaitEqual(t, "it drains", true, s.IsDraining)

	client := &http.Client{Timeout: testenv.Patience, Transport: &http.Transport{DisableKeepAlives: true}}
	for path, want := range map[string]int{"/healthz": 200, "/readyz": 503} {
		response, err := client.Get(s.url + path)
		if err != nil {
			t.Fatal(err)
		}
		_ = response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s: got %s, want %d", path, response.Status, want)
		}
	}

	// The client leaves before its last byte, which ends the request and lets the server stop.
	if _, err := upload.Write([]byte("it=")); err != nil {
		t.Fatal(err)
	}
	_ = upload.Close()
	if err := testenv.Receive(t, "Shutdown returns", stopped); err != nil {
		t.Error(err)
	}
}
