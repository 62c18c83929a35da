package client

import (
	"context"
	"net/http"
)

// Health is what a server that is ready says about itself.
type Health struct {
	Version string `json:"version"`
	// RestingMS is how long nothing is granted, because the nodes lost their data.
	RestingMS int64 `json:"resting_ms,omitempty"`
}

// Health is Ready with the server's answer. It needs no token.
func (c *Client) Health(ctx context.Context) (Health, error) {
	return answer[Health](ctx, c, http.MethodGet, "/readyz", nil, nil)
}

// ResumeGrants ends the pause that follows a loss of data, if there is one. Limits may be exceeded if holders of lost leases are
// still at work. It needs the scope operate, and may be repeated.
func (c *Client) ResumeGrants(ctx context.Context, reason string) (Nodes, error) {
	return answer[Nodes](ctx, c, http.MethodPost, "/v1/nodes/resume", nil, map[string]any{"reason": reason})
}
