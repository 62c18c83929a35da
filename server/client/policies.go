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

// Policy reads a policy.
func (c *Client) Policy(ctx context.Context, name string) (Policy, error) {
	return doJSON[Policy](ctx, c, http.MethodGet, resourcePath("policies", name, "", nil), nil, nil)
}

// AllPolicies is like Policies, but includes the policies that are built into the server.
func (c *Client) AllPolicies(ctx context.Context) iter.Seq2[Policy, error] {
	return pages[Policy](ctx, c, "/v1/policies", url.Values{"builtin": {"true"}})
}

// PolicyResult counts what one binding of a policy has decided with its version and configuration, on this leader.
type PolicyResult struct {
	SHA256 string `json:"sha256"`
	// Semaphores has the binding's semaphore, or the pattern of its template.
	Semaphores []string `json:"semaphores"`
	// Calls counts the calls, by decision.
	Calls map[string]uint64 `json:"calls"`
	// Differs counts how often the policy differed from the enforced answer while it ran as a shadow, which is a policy
	// on trial whose answers have no effect. The keys are the values of Decision.Difference.
	Differs map[string]uint64 `json:"differs"`

	// Shadow says that all of Semaphores use the policy only as a shadow.
	Shadow bool `json:"shadow,omitempty"`

	// Seconds is how long the calls took together.
	Seconds float64 `json:"seconds,omitempty"`
	// Failures counts the calls that failed, by kind of fault.
	Failures map[string]uint64 `json:"failures,omitempty"`
	// Refused counts the calls that allowed a request which the server then refused, as for a weight above the limit.
	Refused uint64 `json:"refused,omitempty"`
}

// Comparison counts how often the shadow policy of one semaphore or template differed from the enforced answer, on the
// present leader.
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
	// LaterSteps names the policies of a list that follow the shadow's step. They were not asked about its answers.
	LaterSteps []string `json:"later_steps,omitempty"`
}

// ModuleVersion reads a stored module of a policy, named by at least 8 digits of its SHA-256.
func (c *Client) ModuleVersion(ctx context.Context, name, version string) ([]byte, error) {
	from := resourcePath("policies", name, "", url.Values{"version": {version}})
	module, err := c.read(ctx, http.MethodGet, from, http.Header{"Accept": {"application/wasm"}}, nil)
	if err == nil && !strings.HasPrefix(fmt.Sprintf("%x", sha256.Sum256(module)), version) {
		return nil, fmt.Errorf("the server has not answered with version %.12s of the policy %s", version, name)
	}
	return module, err
}

// AddPolicyVersion stores a module of an existing policy without making it the active version. Only a Binding that
// names the module in its Version uses it.
func (c *Client) AddPolicyVersion(ctx context.Context, name string, module io.Reader) (Policy, error) {
	var p Policy
	to := resourcePath("policies", name, "", url.Values{"inactive": {"true"}})
	err := c.send(ctx, http.MethodPut, to, nil, module, &p)
	return p, err
}

// CheckPolicyVersion checks a module for AddPolicyVersion, and changes nothing. The policy need not exist yet.
func (c *Client) CheckPolicyVersion(ctx context.Context, name string, module io.Reader) (Report, error) {
	var r Report
	query := url.Values{"inactive": {"true"}, "dry_run": {"true"}}
	err := c.send(ctx, http.MethodPut, resourcePath("policies", name, "", query), nil, module, &r)
	return r, err
}

// Evaluate is an invented request for EvaluatePolicy. Default: Requested is 1, Limit is 100, and Available is the
// limit.
type Evaluate struct {
	Requested  int               `json:"requested,omitempty"`
	Limit      int               `json:"limit,omitempty"`
	Available  *int              `json:"available,omitempty"`
	Waiting    int               `json:"waiting,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
	Config     string            `json:"config,omitempty"`
}

// EvaluatePolicy returns a policy's decision as JSON, and grants nothing.
func (c *Client) EvaluatePolicy(ctx context.Context, name string, e Evaluate) (json.RawMessage, error) {
	return doJSON[json.RawMessage](ctx, c, http.MethodPost, resourcePath("policies", name, "/evaluate", nil), nil, e)
}
