package client

import (
	"context"
	"iter"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// Decision is an entry of a policy's decision log: what the policy was asked, and what it answered.
type Decision struct {
	// ID grows with each entry. It starts again with another leader.
	ID      int64         `json:"id"`
	Request PolicyRequest `json:"request"`
	Answer  PolicyAnswer  `json:"answer"`

	// TimeoutMS is the Binding.Timeout with which the policy ran, unless that is the default.
	TimeoutMS int64 `json:"timeout_ms,omitempty"`
	// Isolation is the Binding.Isolation with which the policy ran, unless that is the default.
	Isolation string `json:"isolation,omitempty"`
	// OnFault says what became of the request after the policy failed. It is empty if Shadow is set.
	OnFault string `json:"on_fault,omitempty"`

	// Shadow says that the policy ran only on trial, as a Definition.Shadow, so its answer had no effect.
	Shadow bool `json:"shadow,omitempty"`
	// Enforced is the answer that had effect instead of the shadow's.
	Enforced *PolicyAnswer `json:"enforced,omitempty"`
	// Difference says how a shadow's answer differs from Enforced: fail, deny, allow, weight, priority, ttl or cost.
	Difference string `json:"difference,omitempty"`
}

// PolicyRequest is all that a policy saw of a request.
type PolicyRequest struct {
	// Version is the SHA-256 of the module.
	Version   string `json:"version"`
	Config    string `json:"config,omitempty"`
	Semaphore string `json:"semaphore"`
	// Client is the user who made the request.
	Client     string            `json:"client,omitempty"`
	Holder     string            `json:"holder,omitempty"`
	Requested  int               `json:"requested"`
	Limit      int               `json:"limit"`
	Available  int               `json:"available"`
	Waiting    int               `json:"waiting,omitempty"`
	Attributes map[string]string `json:"attributes,omitempty"`
	// Cost is the request's cost, by budget.
	Cost map[string]int64 `json:"cost,omitempty"`
	// RequestID is the ID of the request's lease, if it got one.
	RequestID string    `json:"request_id"`
	Time      time.Time `json:"time"`
	// TTLMaxMS is the longest TTL that the policy could set.
	TTLMaxMS int64 `json:"ttl_max_ms"`

	// ObserveOnly says that the semaphore had Definition.ObserveOnly, and so accepted even a weight above its limit.
	ObserveOnly bool `json:"observe_only,omitempty"`
}

// PolicyAnswer is what a policy decided about a request.
type PolicyAnswer struct {
	// Decision is allow, deny, fault, or none if the policy had no opinion.
	Decision string `json:"decision"`
	Weight   int64  `json:"weight,omitempty"`
	Reason   string `json:"reason,omitempty"`
	// Priority overrides the request's value, as TTLMS and Cost do.
	Priority   *int             `json:"priority,omitempty"`
	TTLMS      int64            `json:"ttl_ms,omitempty"`
	Cost       map[string]int64 `json:"cost,omitempty"`
	Fault      *PolicyFault     `json:"fault,omitempty"`
	Logs       []PolicyLogLine  `json:"logs,omitempty"`
	EvaluateNS int64            `json:"evaluate_ns,omitempty"`
	// Refused says why the server refused the request although the policy allowed it.
	Refused string `json:"refused,omitempty"`
}

// PolicyFault says why a policy gave no answer.
type PolicyFault struct {
	// Kind says how the policy failed, such as trap, exit or timeout.
	Kind string `json:"kind"`
	// Detail says more about the fault, such as the text of a panic.
	Detail string `json:"detail,omitempty"`
}

// PolicyLogLine is a line that a policy logged or printed.
type PolicyLogLine struct {
	// Level is 1 for standard output, and 3 for standard error.
	Level int32  `json:"level"`
	Text  string `json:"text"`
}

// DecisionFilter says which decisions to list. The zero value lists the last 1,000.
type DecisionFilter struct {
	Semaphore string
	// Version selects a module by the first digits of its SHA-256.
	Version string
	// Faults selects the last 100 calls in which the module failed. It cannot be combined with Differences.
	Faults bool
	// Differences selects the last 100 calls in which the policy, as a shadow, differed from the enforced answer.
	// Without Version, it covers only the versions and configurations that a Binding uses now.
	Differences bool
}

// Decisions yields a policy's decision log, the newest entry first. It needs the scope operate. The sequence ends after
// an error.
func (c *Client) Decisions(ctx context.Context, policy string, f DecisionFilter) iter.Seq2[Decision, error] {
	query := url.Values{
		"semaphore":   {f.Semaphore},
		"version":     {f.Version},
		"faults":      {strconv.FormatBool(f.Faults)},
		"differences": {strconv.FormatBool(f.Differences)},
	}
	// resourcePath may add the name to query. Only the path is kept here, because pages adds query to each request.
	from, _, _ := strings.Cut(resourcePath("policies", policy, "/decisions", query), "?")
	return pages[Decision](ctx, c, from, query)
}
