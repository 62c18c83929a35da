package webroutes

// This file has the scenarios for a request with an estimate whose response is cut short. The estimate never prolongs
// the permit, and the work can still settle it.

import (
	"fmt"
	"net/http"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// awaitLeft waits for the balance of a user with one rate.
func (s *site) awaitLeft(user string, want int) {
	s.Helper()
	testenv.AwaitEqual(s, "the balances of "+user, fmt.Sprint(requestsOf(int64(want))), func() string {
		return s.answerOf(s.ask(0, "/balances", s.order(user)))
	})
}

// linger returns once a user has read a piece of a stream with the estimate 800. Its work settles 100 when the gate closes.
func (s *site) linger(user string) (*call, *gate) {
	s.Helper()
	o := s.costing(user, 800)
	o.Settle = 100
	chat, gate := s.sendGated(0, o, "linger")
	gate.awaitHandler()
	chat.wantPiece("more")
	return chat, gate
}

// awaitNextRequest has a user write again, at no cost. It fails if the user is locked out for long.
func (s *site) awaitNextRequest(user string) {
	s.Helper()
	again := s.costing(user, 0)
	again.Call.Wait = "25s"
	s.send(1, again).want(http.StatusOK)
}

// A user presses Stop in a chat, and writes again. In Go the work is a part of the handler, and so keeps the permit.
func settleAfterAHangUp(s *site) {
	s.options = options{Rate: thousand, Concurrency: 1}
	chat, gate := s.linger("anna")

	chat.leave()

	if !s.framework.isGo() {
		s.awaitNextRequest("anna")
		s.wantLeftAfterRelease("anna", 200)
	}
	gate.close()
	s.awaitLeft("anna", 900)
	s.awaitPermits("anna", idle)
}

func settleAfterATimeout(s *site) {
	s.options = options{Rate: thousand, Concurrency: 1}
	o := s.costing("anna", 800)
	o.Settle = 100
	request, gate := s.sendGated(0, o, "overdue")
	gate.awaitHandler()
	request.want(http.StatusGatewayTimeout)

	gate.close()

	s.awaitNextRequest("anna")
	s.awaitPermits("anna", idle)
	if !s.framework.mayCancelHandlers() {
		s.awaitLeft("anna", 900)
	}
}

// The leader that has ended the lease is killed before the settle comes. The next one must know that it may still come.
func settleAcrossAFailover(s *site) {
	leader := s.useCluster()
	s.options = options{Rate: thousand, Concurrency: 1}
	chat, gate := s.linger("anna")
	chat.leave()
	if !s.framework.isGo() {
		s.awaitNextRequest("anna")
	}

	leader.Kill()
	gate.close()

	s.awaitLeft("anna", 900)
	s.awaitPermits("anna", idle)
}

func settleALostLease(s *site) {
	s.options = options{Rate: thousand, Concurrency: 1}
	chat, gate := s.linger("anna")

	s.breakLeases(s.limiter + "/anna")

	if s.framework.isGo() { // The response ends only with the handler.
		gate.close()
	}
	chat.awaitCut(func() {})
	gate.close()
	s.awaitLeft("anna", 900)
	s.awaitNextRequest("anna")
}

func (s *site) breakLeases(semaphore string) {
	s.Helper()
	for lease, err := range s.operator.Leases(s.Context(), client.LeaseFilter{Semaphore: semaphore}) {
		testenv.NoError(s, err)
		_, err = s.operator.Break(s.Context(), semaphore, lease.ID, "a test")
		testenv.NoError(s, err)
	}
}
