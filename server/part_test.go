package server

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
	"github.com/permitd/permitd/server/internal/monitor"
)

// openEngine starts an engine on a node in memory, and waits until it leads. It also works on virtual time, and is
// closed with the test.
func openEngine(t *testing.T) *engine.Engine {
	t.Helper()
	start := time.Now()
	e, err := engine.Open(engine.Config{
		Nodes: []engine.Node{quorum.NewMemory("memory")},
		Now:   func() time.Duration { return time.Since(start) + time.Second },
	})
	testenv.NoError(t, err)
	t.Cleanup(e.Close)
	testenv.NoError(t, e.Ready(t.Context()))
	return e
}

// presenterOf returns the presenter of a server that is always ready.
func presenterOf(authority *auth.Authority) *api.Presenter {
	return api.NewPresenter(api.PresenterConfig{
		Engine:  authority.Engine,
		Auth:    authority,
		Denials: &monitor.Denials{},
		Ready:   func() error { return nil },
		Log:     slog.New(slog.DiscardHandler),
	})
}

// dialFunc connects to a server. Where it may be nil, that means TCP.
type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// openChannel opens a lease channel at the server with this URL. It is closed with the test. Headers are "Name: value".
func openChannel(t *testing.T, dial dialFunc, url string, headers ...string) *wsClient {
	t.Helper()
	h := http.Header{}
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		h.Add(name, value)
	}
	dialer := websocket.Dialer{NetDialContext: dial}
	conn, response, err := dialer.DialContext(t.Context(), "ws"+strings.TrimPrefix(url, "http")+httpio.ChannelPath, h)
	if err != nil {
		t.Fatal(err, response)
	}
	t.Cleanup(func() { _ = conn.Close() }) // Most tests have closed it.
	return &wsClient{Conn: conn, t: t}
}
