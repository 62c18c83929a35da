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
	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/httpio"
)

func (s *Server) nodes() api.Nodes {
	leader, _ := s.engine.Leader()
	found := s.engine.Nodes()
	result := api.Nodes{
		Leader:    addressIn(leader.Announce),
		Term:      leader.Term,
		Servers:   s.engine.ConnectedReplicas(),
		Quorum:    len(found)/2 + 1,
		RestingMS: s.engine.Resting().Milliseconds(),
		Items:     make([]api.Node, len(found)),
	}
	if leader.Self && result.Leader == "" {
		result.Leader = "this server"
	}
	for i, n := range found {
		result.Items[i] = api.Node{
			Name:           n.Name,
			State:          n.State,
			Reason:         n.Reason,
			Since:          n.Since.UTC().Truncate(time.Millisecond),
			Behind:         n.Behind,
			LatencyMS:      api.Milliseconds(n.Latency),
			DeprecatedNode: api.DeprecatedNode{ClockOffsetMS: n.ClockOffset.Milliseconds()},
		}
	}
	result.Warning = s.outdatedWarning()
	result.UnusableFiles = s.unusableFiles()
	return result.WithDeprecated()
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
	s.events.insert(entry{Event: api.Event{Type: eventType, Reason: reason}, audit: true})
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
//	@Success		200	{object}	api.Nodes
//	@Security		Bearer
//	@Router			/v1/nodes [get]
func (s *Server) showNodes(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	if leader, changed := s.engine.Leader(); s.canForward(r, leader) {
		err := s.forward(w, r, who, leader, changed)
		if !isRepeatable(err) { // If the leader has just gone, this replica answers.
			return err
		}
	}
	return httpio.SendJSON(w, http.StatusOK, s.nodes())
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
//	@Success		200	{object}	api.Nodes
//	@Security		Bearer
//	@Router			/v1/nodes/recover [post]
func (s *Server) recoverNodes(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q recoverRequest
	if err := httpio.Decode(w, r, &q); err != nil {
		return err
	}
	if len(q.Without) == 0 {
		return api.BadRequest("without", "without must name the nodes that are lost for good")
	}
	s.resolveIndexes(q.Without)
	known := map[string]bool{}
	for _, n := range s.engine.Nodes() {
		known[n.Name] = true
	}
	for _, name := range q.Without {
		if !known[name] {
			return api.BadRequest("without", "unknown node %q; GET /v1/nodes lists them", name)
		}
	}
	if err := checkReason(q.Reason); err != nil {
		return err
	}
	if q.DryRun {
		return httpio.SendJSON(w, http.StatusOK, withDeprecatedRecovery(s.nodes(), q.Without))
	}
	ctx, cancel := context.WithTimeout(r.Context(), recoverTimeout)
	defer cancel()
	if err := s.engine.Recover(ctx, q.Without); err != nil {
		return api.NewProblem(api.KindQuorumUnavailable, "%v", err)
	}
	// Only the leader stores events and knows what was lost, so it must give the answer. Repeating the recovery there
	// changes nothing. decode has consumed the body, so the request is rebuilt from q.
	if leader, changed := s.engine.Leader(); s.canForward(r, leader) {
		body := api.Encode(q)
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.ContentLength = int64(len(body))
		r.URL.RawQuery = ""
		if err := s.forward(w, r, who, leader, changed); err == nil { // Otherwise the recovery has still succeeded.
			return nil
		}
	}
	s.recordAudit(r, who, api.Event{Type: "nodes_recovered", Node: strings.Join(q.Without, ", "), Reason: q.Reason})
	result := s.nodes()
	result.Warning = s.recoveryWarning()
	return httpio.SendJSON(w, http.StatusOK, withDeprecatedRecovery(result, q.Without))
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
//	@Success		200	{object}	api.Nodes
//	@Security		Bearer
//	@Router			/v1/nodes/resume [post]
func (s *Server) resumeGrants(w http.ResponseWriter, r *http.Request, who *auth.Principal) error {
	var q resumeRequest
	if err := httpio.Decode(w, r, &q); err != nil {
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
		s.recordAudit(r, who, api.Event{Type: "grants_resumed", Reason: q.Reason})
	}
	return httpio.SendJSON(w, http.StatusOK, s.nodes())
}
