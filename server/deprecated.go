package server

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/openapi"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

type deprecatedLeaseFilter struct {
	Principal string `json:"principal"`
}

func (f deprecatedLeaseFilter) matchesPrincipal(l *api.LeaseInfo) bool {
	return f.Principal == "" || f.Principal == l.Principal
}

var deprecatedLimits = map[string]int64{
	"frame_bytes": messageBytesMax, "requests": requestsMax, "watches": watchesMax,
	"wait_ms": api.WaitMaxHeld.Milliseconds(),
}

func (cs *channels) deprecatedWelcome() api.DeprecatedWelcome {
	return api.DeprecatedWelcome{Replica: cs.replicaID, Limits: deprecatedLimits}
}

// deprecatedCancelledOf describes a request, which may be nil. channel.mu is held.
func deprecatedCancelledOf(r *channelRequest) api.DeprecatedCancelled {
	switch {
	case r == nil:
		return api.DeprecatedCancelled{"unknown"}
	case !r.granted():
		return api.DeprecatedCancelled{"waiting"}
	}
	return api.DeprecatedCancelled{"granted"}
}

// semaphoreOfLegacyLease returns the semaphore under which this connection attached a lease string of release 0.1. Such
// a string cannot be verified without the semaphore's name. It returns "" for other lease strings.
func (c *channel) semaphoreOfLegacyLease(lease string) string {
	const oldSignatureLen = 26
	id, signature, _ := strings.Cut(lease, ".")
	if len(signature) != oldSignatureLen {
		return ""
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.leases[id]; r != nil {
		return r.semaphore
	}
	return ""
}

// withDeprecatedWaiters adds the field "others", for the waiters at other replicas. It is always empty, since the
// leader lists all waiters.
func (op *handlers) withDeprecatedWaiters(waiters api.List[api.WaiterInfo]) any {
	return struct {
		api.List[api.WaiterInfo]
		Replica string `json:"replica"`
		Others  [0]any `json:"others"`
	}{List: waiters, Replica: op.events.ReplicaID()}
}

// withDeprecatedReport extends the answer to a dry run, which had the shape of a policy.
func withDeprecatedReport(name string, r policies.Report) any {
	return struct {
		policies.Report
		Name    string          `json:"name"`
		Nested  policies.Report `json:"report"`
		Rev     int64           `json:"rev"` // It is always 0, since a dry run stores nothing.
		HereRev int64           `json:"here_rev"`
	}{Report: r, Name: name, Nested: r}
}

// withDeprecatedAnswer adds the policy's revision and SHA-256 to an evaluation, unless the request named a version.
func (op *handlers) withDeprecatedAnswer(name, version string, a policies.Answer) any {
	p, err := op.policies.Get(op.ctx, name)
	if err != nil || version != "" {
		return a
	}
	return struct {
		policies.Answer
		Generation int64  `json:"generation"`
		SHA256     string `json:"sha256"`
	}{a, p.Rev, api.WithDeprecatedPolicy(p).SHA256}
}

type deprecatedHealth struct {
	Nodes  int `json:"nodes,omitempty"`  // Deprecated. Use `/v1/nodes`.
	Voting int `json:"voting,omitempty"` // Deprecated. Use `/v1/nodes`.
	Quorum int `json:"quorum,omitempty"` // Deprecated. Use `/v1/nodes`.
}

func (s *Server) deprecatedHealth(status string) (d deprecatedHealth) {
	if status != "ready" {
		return d
	}
	for _, n := range s.engine.Nodes() {
		d.Nodes++
		if n.State == "up" {
			d.Voting++
		}
	}
	d.Quorum = d.Nodes/2 + 1
	return d
}

type deprecatedRecover struct {
	// Deprecated. If true, the request is only checked, and the answer has the field `gives_up`.
	DryRun bool `json:"dry_run,omitempty"`
}

// resolveIndexes replaces each entry of names that is a node's index, such as "2", with that node's name.
func (op *handlers) resolveIndexes(names []string) {
	for index, n := range op.engine.Nodes() {
		if i := slices.Index(names, strconv.Itoa(index)); i >= 0 {
			names[i] = n.Name
		}
	}
}

func withDeprecatedRecovery(n api.Nodes, without []string) any {
	lost := "what only " + strings.Join(without, " and ") + " knew; nothing is granted until the longest TTL has passed"
	return struct {
		api.Nodes
		GivesUp []string `json:"gives_up"`
	}{n, []string{lost}}
}

func (s *Server) deprecatedRoutes(handle func(pattern, scope string, h httpio.Handler)) {
	handle("GET /problems", auth.ScopeNone, listProblems)
	handle("GET /swagger.json", auth.ScopeNone, showSwagger)
	handle("POST /v1/nodes/:node/readmit", auth.ScopeOperate, unrestricted(readmitNode))
}

// listProblems lists the kinds of errors.
//
//	@Summary		List the kinds of errors
//	@Description	Deprecated. The manual lists and explains the errors.
//	@ID				problems
//	@Tags			about
//	@Deprecated
//	@Produce	plain
//	@Success	200	{string}	string	"One line for each kind, with its status and title."
//	@Router		/problems [get]
func listProblems(w http.ResponseWriter, _ *http.Request, _ *auth.Principal) error {
	var text []byte
	for _, kind := range api.Kinds() {
		text = fmt.Appendf(text, "%s\t%s\t%[2]s\n", kind, http.StatusText(api.StatusOf(kind)))
	}
	return httpio.Send(w, http.StatusOK, httpio.TextType, text)
}

// showSwagger answers with the API in Swagger 2.0.
//
//	@Summary		Get this document in Swagger 2.0
//	@Description	Deprecated. Use `/openapi.json`.
//	@ID				swagger
//	@Tags			about
//	@Deprecated
//	@Produce	json
//	@Success	200	{object}	object
//	@Router		/swagger.json [get]
func showSwagger(w http.ResponseWriter, _ *http.Request, _ *auth.Principal) error {
	return httpio.Send(w, http.StatusOK, httpio.JsonType, openapi.Swagger)
}

// readmitNode answers as the old release did for a node that needed no help, which now is every node.
//
//	@Summary		Readmit a node
//	@Description	Deprecated. It always answers `not_needed`, because the leader copies the data to an empty node by \
//	@Description	itself.
//	@ID				readmit-node
//	@Tags			cluster
//	@Deprecated
//	@Param		node	path		string		true	"The node's name."
//	@Failure	409		{object}	api.Problem	"not_needed"
//	@Security	Bearer
//	@Router		/v1/nodes/{node}/readmit [post]
func readmitNode(http.ResponseWriter, *http.Request, *auth.Principal) error {
	return api.NewProblem("not_needed", "the leader refills a node by itself; permitd nodes shows the progress")
}
