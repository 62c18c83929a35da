package server

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
)

// nodes describes the leader and the state of each node.
type nodes struct {
	// The address at which other servers reach the leader. It is left out while there is no leader.
	Leader string `json:"leader,omitempty"`
	// The number of the leader's term, which grows with each election.
	Term int64 `json:"term"`
	// How many servers are connected, including the leader. It is left out while this server cannot reach a leader.
	Servers int `json:"servers,omitempty"`
	// How many nodes must work.
	Quorum int `json:"quorum"`
	// For how many more milliseconds nothing is granted, because the nodes have lost data. Renewals and releases work
	// meanwhile.
	RestingMS int64 `json:"resting_ms,omitempty"`
	// For a day after a recovery has found outdated data or none, it says what to do. The answer to a recovery also
	// warns if ended tokens may work again.
	Warning string `json:"warning,omitempty"`
	// The files that servers watch and cannot use. The log of each server says why.
	UnusableFiles []unusableFile `json:"unusable_files,omitempty"`
	// The nodes that store the data.
	Items []node `json:"items"`
}

// node is a Redis server, or the local file.
type node struct {
	// The node's name.
	Name string `json:"name"`
	// A node that is `loading` is being brought up to date. One that is `out` has lost its data or cannot be used, and
	// one that is `down` does not answer.
	State string `json:"state" enums:"up,loading,out,down"`
	// Why the node is not up, or a warning about it.
	Reason string `json:"reason,omitempty"`
	// When the node entered this state.
	Since time.Time `json:"since"`
	// How many batches of changes the node has not acknowledged yet.
	Behind int `json:"behind"`
	// How long the node's last answer took, in milliseconds.
	LatencyMS float64 `json:"latency_ms"`
	deprecatedNode
}

func (s *Server) nodes() nodes {
	leader, _ := s.engine.Leader()
	found := s.engine.Nodes()
	result := nodes{
		Leader:    addressIn(leader.Announce),
		Term:      leader.Term,
		Servers:   s.engine.ConnectedReplicas(),
		Quorum:    len(found)/2 + 1,
		RestingMS: s.engine.Resting().Milliseconds(),
		Items:     make([]node, len(found)),
	}
	if leader.Self && result.Leader == "" {
		result.Leader = "this server"
	}
	for i, n := range found {
		result.Items[i] = node{
			Name:           n.Name,
			State:          n.State,
			Reason:         n.Reason,
			Since:          n.Since.UTC().Truncate(time.Millisecond),
			Behind:         n.Behind,
			LatencyMS:      milliseconds(n.Latency),
			deprecatedNode: deprecatedNode{ClockOffsetMS: n.ClockOffset.Milliseconds()},
		}
	}
	result.Warning = s.outdatedWarning()
	result.UnusableFiles = s.unusableFiles()
	return result.withDeprecated()
}

// outdatedWarningLasts is how long the list of nodes warns of outdated data. The server cannot tell when all of it has
// been corrected.
const outdatedWarningLasts = 24 * time.Hour

// noteSkippedPause is the engine's callback for a loss of data after which grants need not pause.
func (s *Server) noteSkippedPause() {
	s.noteLoss("pause_skipped", "the nodes lost data, but the leader had all of it")
}

// noteEmptied is the engine's callback for a loss of data that has emptied budgets.
func (s *Server) noteEmptied() {
	s.noteLoss("budgets_emptied", "recent grants may be lost; a refill also forgets what was spent since, "+
		"so first check with permitd ls and permitd template ls which quotas are still empty")
}

// noteOutdated is the engine's callback for a recovery that has found outdated data or none.
func (s *Server) noteOutdated(warning string) { s.noteLoss("data_outdated", warning) }

// noteLoss adds an event about a loss of data. It goes into the stored audit log, so that it outlasts this leader.
func (s *Server) noteLoss(eventType, reason string) {
	s.events.insert(entry{event: event{Type: eventType, Reason: reason}, audit: true})
}

// outdatedWarning returns the newest warning that noteOutdated has recorded within outdatedWarningLasts, or "".
func (s *Server) outdatedWarning() string {
	all := s.events.after("")
	for _, v := range slices.Backward(all) {
		if v.Type == "data_outdated" && time.Since(v.At) < outdatedWarningLasts {
			return v.Reason
		}
	}
	return ""
}

// showNodes answers with what the leader sees, or without a leader with what this replica sees.
//
//	@Summary		Show the leader and the nodes
//	@Description	The leader is the server that decides on all grants. The nodes, which are Redis servers or a local \
//	@Description	file, store the data.
//	@ID				nodes
//	@Tags			cluster
//	@Produce		json
//	@Success		200	{object}	nodes
//	@Security		Bearer
//	@Router			/v1/nodes [get]
func (s *Server) showNodes(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	if leader, changed := s.engine.Leader(); s.canForward(r, leader) {
		err := s.forward(w, r, who, leader, changed)
		if !isRepeatable(err) { // If the leader has just gone, this replica answers.
			return err
		}
	}
	return sendJSON(w, http.StatusOK, s.nodes())
}

// canForward reports whether another replica leads and is reachable, and r has not been forwarded already.
func (s *Server) canForward(r *http.Request, leader engine.Leader) bool {
	return !leader.Self && !isForwarded(r) && s.engine.Ready(noWait) == nil
}

// recoverRequest names nodes that are given up.
type recoverRequest struct {
	// The names of the nodes that are lost for good, as `/v1/nodes` lists them. Data that only they had is given up.
	Without []string `json:"without" validate:"required"`
	// Why you do this, in up to 200 bytes, for the list of events.
	Reason string `json:"reason,omitempty"`
	deprecatedRecover
}

// recoverTimeout is how long a recovery, an upgrade or a rotation of the secret may wait for a leader. An election
// takes two seconds.
const recoverTimeout = 20 * time.Second

// recoverNodes goes on without nodes that are lost for good. It works on every replica, since there may be no leader.
//
//	@Summary		Go on without nodes that are lost for good
//	@Description	Tells permitd to stop waiting for these nodes. That can lose data, so first read the manual's page \
//	@Description	on a loss of data.
//	@ID				recover-nodes
//	@Tags			cluster
//	@Param			request	body	recoverRequest	true	"The nodes to give up."
//	@Produce		json
//	@Success		200	{object}	nodes
//	@Security		Bearer
//	@Router			/v1/nodes/recover [post]
func (s *Server) recoverNodes(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q recoverRequest
	if err := decode(w, r, &q); err != nil {
		return err
	}
	if len(q.Without) == 0 {
		return badRequest("without", "without must name the nodes that are lost for good")
	}
	s.resolveIndexes(q.Without)
	known := map[string]bool{}
	for _, n := range s.engine.Nodes() {
		known[n.Name] = true
	}
	for _, name := range q.Without {
		if !known[name] {
			return badRequest("without", "unknown node %q; GET /v1/nodes lists them", name)
		}
	}
	if err := checkReason(q.Reason); err != nil {
		return err
	}
	if q.DryRun {
		return sendJSON(w, http.StatusOK, withDeprecatedRecovery(s.nodes(), q.Without))
	}
	ctx, cancel := context.WithTimeout(r.Context(), recoverTimeout)
	defer cancel()
	if err := s.engine.Recover(ctx, q.Without); err != nil {
		return newProblem(kindQuorumUnavailable, "%v", err)
	}
	// Only the leader stores events and knows what was lost, so it must give the answer. Repeating the recovery there
	// changes nothing. decode has consumed the body, so the request is rebuilt from q.
	if leader, changed := s.engine.Leader(); s.canForward(r, leader) {
		body := encode(q)
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.ContentLength = int64(len(body))
		r.URL.RawQuery = ""
		if err := s.forward(w, r, who, leader, changed); err == nil { // Otherwise the recovery has still succeeded.
			return nil
		}
	}
	s.recordAudit(r, who, event{Type: "nodes_recovered", Node: strings.Join(q.Without, ", "), Reason: q.Reason})
	result := s.nodes()
	result.Warning = s.recoveryWarning()
	return sendJSON(w, http.StatusOK, withDeprecatedRecovery(result, q.Without))
}

// recoveryWarning says what the recovery that has just ended may have lost, or returns "".
func (s *Server) recoveryWarning() string {
	var warnings []string
	if leader, _ := s.engine.Leader(); !leader.Self {
		warnings = append(warnings,
			"this server does not reach the new leader, so it cannot tell what was lost: run `permitd nodes` there")
	} else if warning := s.outdatedWarning(); warning != "" {
		warnings = append(warnings, warning)
	}
	if s.engine.SecretMayBeOld() {
		warnings = append(warnings, "signed tokens that you had ended may work again: "+
			"if you have ever run `permitd token rotate-secret`, run it again")
	}
	return strings.Join(warnings, ". Also, ")
}

// resumeRequest ends the pause after a loss of data.
type resumeRequest struct {
	Reason string `json:"reason,omitempty"` // Why you do this, in up to 200 bytes, for the list of events.
}

// resumeGrants ends the pause that follows a loss of data. It does nothing if there is no such pause.
//
//	@Summary		End the recovery pause
//	@Description	Grants again without waiting for the lost leases to expire. If their holders still work, the limit \
//	@Description	can be exceeded.
//	@ID				resume-grants
//	@Tags			cluster
//	@Param			request	body	resumeRequest	false	"Why you end the pause."
//	@Produce		json
//	@Success		200	{object}	nodes
//	@Security		Bearer
//	@Router			/v1/nodes/resume [post]
func (s *Server) resumeGrants(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q resumeRequest
	if err := decode(w, r, &q); err != nil {
		return err
	}
	if err := checkReason(q.Reason); err != nil {
		return err
	}
	skipped, err := s.engine.Resume(s.ctx)
	if err != nil {
		return err
	}
	if skipped > 0 {
		s.recordAudit(r, who, event{Type: "grants_resumed", Reason: q.Reason})
	}
	return sendJSON(w, http.StatusOK, s.nodes())
}
