package apitest

import (
	"log/slog"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/monitor"
)

// OpenEngine starts an engine on a node in memory, and waits until it leads. It also works on virtual time, and is
// closed with the test.
func OpenEngine(t *testing.T) *engine.Engine {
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

// PresenterOf returns the presenter of a server that is always ready.
func PresenterOf(authority *auth.Authority) *api.Presenter {
	return api.NewPresenter(api.PresenterConfig{
		Engine:  authority.Engine,
		Auth:    authority,
		Denials: &monitor.Denials{},
		Ready:   func() error { return nil },
		Log:     slog.New(slog.DiscardHandler),
	})
}
