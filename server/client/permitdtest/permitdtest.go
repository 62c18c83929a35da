// Package permitdtest starts a real permitd server inside a test. It keeps its state in memory and needs no Redis.
//
//	func TestExport(t *testing.T) {
//		s := permitdtest.Start(t)
//		exporter := NewExporter(s.Client)
//		…
//	}
//
// To test how your code takes a loss, end its lease with the client's Break or Revoke.
package permitdtest

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
)

// timeout is how long the server may take to start, and to stop.
const timeout = 30 * time.Second

// Server is a server on a free port of 127.0.0.1. It needs no token, and runs policies with the interpreter.
type Server struct {
	// URL is the value for client.Config.URL or PERMITD_URL.
	URL string
	// Client is a client of this server.
	Client *client.Client
}

// Start returns an empty server that is ready to grant permits, or fails the test. Server and client stop when the test
// ends. Parallel tests may each have their own.
func Start(t testing.TB) *Server {
	t.Helper()
	s, stop, err := New()
	if err != nil {
		t.Fatal("starting permitd: ", err)
	}
	t.Cleanup(func() {
		if err := stop(); err != nil {
			t.Error("stopping permitd: ", err)
		}
	})
	return s
}

// New is Start for TestMain and examples. Call stop once, at the end.
func New() (_ *Server, stop func() error, err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	s := &Server{URL: "http://" + listener.Addr().String()}
	if s.Client, err = client.New(client.Config{URL: s.URL}); err != nil {
		return nil, nil, errors.Join(err, listener.Close())
	}
	host, err := policies.New(policies.Config{Engine: policies.Interpreter})
	if err != nil {
		return nil, nil, errors.Join(err, listener.Close())
	}
	srv, err := server.New(server.Config{
		Engine:    engine.Config{Nodes: []engine.Node{quorum.NewMemory("memory")}},
		Policies:  host,
		LocalOnly: true,
	})
	if err != nil {
		return nil, nil, errors.Join(err, listener.Close(), host.Close())
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(listener) }()
	stop = func() error {
		s.Client.Close()
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		return errors.Join(srv.Shutdown(ctx), <-served)
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := srv.Ready(ctx); err != nil {
		return nil, nil, errors.Join(err, stop())
	}
	return s, stop, nil
}
