package operator

import (
	"slices"
	"strconv"
	"strings"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/api"
)

// This file has what only programs written for release 0.1 use.

type deprecatedLeaseFilter struct {
	Principal string `json:"principal"`
}

func (f deprecatedLeaseFilter) matchesPrincipal(l *api.LeaseInfo) bool {
	return f.Principal == "" || f.Principal == l.Principal
}

// withDeprecatedWaiters adds the field "others", for the waiters at other servers. It is always empty, since the
// leader lists all waiters.
func (op *Handlers) withDeprecatedWaiters(waiters api.List[api.WaiterInfo]) any {
	return struct {
		api.List[api.WaiterInfo]
		Replica string `json:"replica"`
		Others  [0]any `json:"others"`
	}{List: waiters, Replica: op.events.ServerID()}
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
func (op *Handlers) withDeprecatedAnswer(name, version string, a policies.Answer) any {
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

type deprecatedRecover struct {
	// Deprecated. If true, the request is only checked, and the answer has the field `gives_up`.
	DryRun bool `json:"dry_run,omitempty"`
}

// resolveIndexes replaces each entry of names that is a node's index, such as "2", with that node's name.
func (op *Handlers) resolveIndexes(names []string) {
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
