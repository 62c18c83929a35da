package client

import (
	"context"
	"net/http"
)

// Health is what a server that is ready says about itself.
type Health struct {
	Version string `json:"version"`
	// RestingMS is how long the recovery pause lasts, because the nodes lost their data and earlier leases must end first.
	RestingMS int64 `json:"resting_ms,omitempty"`
	// LimitsOnlyMS is the last part of RestingMS, in which only the semaphores with a limit grant nothing.
	LimitsOnlyMS int64 `json:"limits_only_ms,omitempty"`
	// AwaitsSave says that the semaphores with a quota grant nothing until Redis has saved a snapshot.
	AwaitsSave bool `json:"awaits_save,omitempty"`
}

// Health is Ready with the server's answer. It needs no token.
func (c *Client) Health(ctx context.Context) (Health, error) {
	var readiness struct {
		Health
		Status string `json:"status"`
	}
	text, err := c.read(ctx, http.MethodGet, "/readyz", nil, nil)
	if err != nil {
		return Health{}, err
	}
	err = decode(text, &readiness)
	if err == nil && readiness.Status != "ready" {
		return Health{}, errForeignResponse
	}
	return readiness.Health, err
}

// Live is like Health until the server has been ready once. From then on it fails only if the server does not answer or
// has hung for 30 s, so it suits a supervisor that restarts what fails.
func (c *Client) Live(ctx context.Context) (Health, error) {
	var liveness struct {
		Health
		WasReady bool `json:"was_ready"`
	}
	text, err := c.read(ctx, http.MethodGet, "/healthz", nil, nil)
	if err != nil {
		return Health{}, err
	}
	if decode(text, &liveness) != nil || !liveness.WasReady {
		return c.Health(ctx)
	}
	return liveness.Health, nil
}

// ResumeGrants ends the pause that follows a loss of data, if there is one. Limits may be exceeded if holders of lost
// leases are still at work. It needs the scope operate, and may be repeated.
func (c *Client) ResumeGrants(ctx context.Context, reason string) (Nodes, error) {
	return doJSON[Nodes](ctx, c, http.MethodPost, "/v1/nodes/resume", nil, map[string]any{"reason": reason})
}
