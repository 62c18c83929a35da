package server

import (
	"log/slog"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/monitor"
)

// PresenterConfig is what a Presenter needs. All fields are required.
type PresenterConfig struct {
	Engine  *engine.Engine
	Auth    *auth.Authority
	Denials *monitor.Denials
	// Ready returns why the server cannot grant permits now, or nil if it can. It must not wait.
	Ready func() error
	// Log gets the causes of internal errors.
	Log *slog.Logger
}

// Presenter makes the answers that depend on the server's state, such as the reason why there is no leader. It is safe
// for concurrent use. Its methods may call the engine, so they must not run in a callback of the engine.
type Presenter struct {
	engine  *engine.Engine
	auth    *auth.Authority
	denials *monitor.Denials
	ready   func() error
	log     *slog.Logger
}

// NewPresenter returns a Presenter for one server.
func NewPresenter(cfg PresenterConfig) *Presenter {
	return &Presenter{engine: cfg.Engine, auth: cfg.Auth, denials: cfg.Denials, ready: cfg.Ready, log: cfg.Log}
}
