package client

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// AllPolicies is Policies with those that are built into the server.
func (c *Client) AllPolicies(ctx context.Context) iter.Seq2[Policy, error] {
	return pages[Policy](ctx, c, "/v1/policies", url.Values{"builtin": {"true"}})
}

// PolicyResult counts what one version of a policy has decided with one configuration, on the present leader.
type PolicyResult struct {
	SHA256 string `json:"sha256"`
	// Semaphores has the semaphores that are bound to this version and configuration, or the patterns of templates.
	Semaphores []string `json:"semaphores"`
	// Calls counts the calls, by decision.
	Calls map[string]uint64 `json:"calls"`
	// Differs counts the answers that differed as a shadow, by kind of difference.
	Differs map[string]uint64 `json:"differs"`

	// Shadow says that all of these bindings are shadows.
	Shadow bool `json:"shadow,omitempty"`

	// Seconds is how long the calls took together.
	Seconds float64 `json:"seconds,omitempty"`
	// Failures counts the calls that failed, by kind of fault.
	Failures map[string]uint64 `json:"failures,omitempty"`
}

// Comparison counts what the shadow of one semaphore or template would have done otherwise, on the present leader.
type Comparison struct {
	Semaphore string `json:"semaphore"`
	// Template says that Semaphore is the pattern of a template.
	Template bool   `json:"template,omitempty"`
	SHA256   string `json:"sha256"`
	// Requests counts the requests that were compared.
	Requests uint64 `json:"requests"`
	// Since is when the count began.
	Since time.Time `json:"since"`
	// Differs counts the answers that differed, by kind of difference.
	Differs map[string]uint64 `json:"differs"`
	// Differences has up to the last 20 differences, the newest last.
	Differences []json.RawMessage `json:"differences"`
}

// ModuleVersion reads a stored module of a policy, named by at least 8 digits of its SHA-256.
func (c *Client) ModuleVersion(ctx context.Context, name, version string) ([]byte, error) {
	from := path("policies", name, "", url.Values{"version": {version}})
	module, err := c.read(ctx, http.MethodGet, from, http.Header{"Accept": {"application/wasm"}}, nil)
	if err == nil && !strings.HasPrefix(fmt.Sprintf("%x", sha256.Sum256(module)), version) {
		return nil, fmt.Errorf("the server did not send version %.12s of the policy %s: upgrade the server",
			version, name)
	}
	return module, err
}

// AddPolicyVersion stores a module of an existing policy for bindings that name its version. The version in use stays.
func (c *Client) AddPolicyVersion(ctx context.Context, name string, module io.Reader) (Policy, error) {
	var p Policy
	err := c.send(ctx, http.MethodPut, path("policies", name, "", url.Values{"inactive": {"true"}}), nil, module, &p)
	return p, err
}

// CheckPolicyVersion checks a module for AddPolicyVersion, and changes nothing. The policy need not exist yet.
func (c *Client) CheckPolicyVersion(ctx context.Context, name string, module io.Reader) (Report, error) {
	var r Report
	query := url.Values{"inactive": {"true"}, "dry_run": {"true"}}
	err := c.send(ctx, http.MethodPut, path("policies", name, "", query), nil, module, &r)
	return r, err
}
