package webroutes

// This file has the scenarios for a request with several admissions, and for an admission with several limiters.

import (
	"maps"
	"net/http"
	"slices"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// siteOf returns the site as it is for the limiter of a meeting.
func (s *site) siteOf(m meeting) *site {
	other := *s
	other.limiter, other.options = m.Limiter, m.Options
	return &other
}

// Four requests hold their permits, and then each admits 800 of a budget of 1,000.
func checkParallelAdmits(s *site) {
	s.options = options{Rate: thousand, Concurrency: 4}
	o := s.costing("anna", 800)
	o.Earlier, o.Explicit = []meeting{{User: "anna"}}, true
	first, gate := s.sendGated(0, o, "hold")
	gate.awaitHandler()

	statuses := map[int]int{}
	for _, request := range []*call{s.send(0, o), s.send(1, o), s.send(1, o)} {
		statuses[request.status()]++
	}

	if want := map[int]int{http.StatusTooManyRequests: 3}; !maps.Equal(statuses, want) {
		s.Errorf("got the statuses %v beside the first request, want %v", statuses, want)
	}
	gate.close()
	first.want(http.StatusOK)
	s.wantLeftAfterRelease("anna", 1000-800-4)
}

// looping returns the order for a request that takes its permit, and then admits and settles each of its steps.
func (s *site) looping(user string, steps int, estimate, used any) order {
	o := s.costing(user, 0)
	o.Explicit = true
	o.Later = slices.Repeat([]meeting{{User: user, Call: options{Cost: estimate}, Settle: used}}, steps)
	return o
}

// An agent's estimates are too high for anna, and too low for ben.
func settleEachStep(s *site) {
	for concurrency := range 2 {
		s.useLimiter(options{Rate: thousand, Concurrency: concurrency})

		s.send(1, s.looping("anna", 20, 800, 10)).want(http.StatusOK)
		s.send(1, s.looping("ben", 20, 10, 300)).want(http.StatusTooManyRequests)

		s.wantLeftAfterRelease("anna", 1000-20*10)
		s.wantLeftAfterRelease("ben", 1000-4*300)
	}
}

// A WebSocket may admit each of its messages for hours, and settle none.
func boundLaterLeases(s *site) {
	s.options = options{Rate: thousand, Concurrency: 1}
	request, gate := s.sendGated(0, s.looping("anna", 130, 1, nil), "hold")
	gate.awaitHandler()

	leases := 0
	for _, err := range s.operator.Leases(s.Context(), client.LeaseFilter{Semaphore: s.limiter + "/anna"}) {
		testenv.NoError(s, err)
		leases++
	}

	if leases != 1+100 {
		s.Errorf("got %d leases, want the permit and the 100 latest", leases)
	}
	gate.close()
	request.want(http.StatusOK)
	s.wantLeftAfterRelease("anna", 1000-130)
}

func passOverAFixedCost(s *site) {
	if !s.framework.hasMiddleware {
		return
	}
	s.options = options{Rate: thousand}
	for user, test := range map[string]struct {
		inOptions, inCall       any
		estimateLeft, innerLeft int
	}{
		"a weight in the options": {inOptions: 5, estimateLeft: 900, innerLeft: 995},
		"a larger cost":           {inOptions: 801, estimateLeft: 200, innerLeft: 900},
		"an equal cost":           {inOptions: 800, estimateLeft: 200, innerLeft: 900},
		"the cost 1":              {inOptions: 1, estimateLeft: 200, innerLeft: 900},
		"a cost in the call":      {inCall: 5, estimateLeft: 200, innerLeft: 900},
	} {
		inner := s.otherLimiter(user, 1, test.inCall)
		inner.Limiter += user
		inner.Options.Cost = test.inOptions
		o := s.costing(user, 800)
		o.Later, o.Settle = []meeting{inner}, 100

		s.send(1, o).want(http.StatusOK)

		s.wantLeftAfterRelease(user, test.estimateLeft)
		s.siteOf(inner).wantLeftAfterRelease(user, test.innerLeft)
	}
}

func settleALaterLease(s *site) {
	for concurrency := range 2 {
		s.useLimiter(options{Rate: thousand, Concurrency: concurrency})
		for user, explicit := range map[string]bool{"by admit": true, "by middleware": false} {
			o := s.costing(user, 500)
			o.Earlier = []meeting{{User: user, Call: options{Cost: 300}}}
			o.Explicit, o.ByLease, o.Settle = explicit, true, requestsOf(100)

			s.send(1, o).want(http.StatusOK)

			want := 1000 - 300 - 100
			if s.framework.hasMiddleware && !explicit { // Two middlewares charge the request once.
				want = 1000 - 100
			}
			s.wantLeftAfterRelease(user, want)
		}
	}

	if s.framework.hasMiddleware { // The first middleware has only a rate, and so no lease.
		s.useLimiter(options{Rate: thousand})
		o := s.costing("anna", 500)
		o.Earlier, o.ByLease, o.Settle = []meeting{{User: "anna"}}, true, requestsOf(100)
		s.send(1, o).want(http.StatusOK)
		s.wantLeftAfterRelease("anna", 1000-100)
	}
}

// The second of three admissions names a plan. The third must not bring the limiter's own rate back.
func keepTheLatestPlan(s *site) {
	s.options = options{Rate: thousand, Concurrency: 1}
	o := s.order("anna")
	o.Earlier, o.Explicit = []meeting{{User: "anna"}, {User: "anna", Call: options{Rate: "5000/365d"}}}, true

	s.wantHeader(s.send(1, o).want(http.StatusOK), "RateLimit-Policy", `"requests";q=5000;`)
}

// A long request, such as an agent's, begins in an outage. A paused limiter keeps it from its further admissions until
// the server is back. The first of those takes the user's only permit, and the second is within that.
func payAfterAnOutage(s *site) {
	s.options = options{Rate: thousand, Concurrency: 1, FailOpen: true}
	delay := s.otherLimiter("anna", 0, nil)
	delay.Options.FailOpen, delay.Options.Wait = false, "10m"
	data := s.TempDir()
	start := func() {
		s.server.Start(permitdProgram, "serve", "--data", data)
		s.server.AwaitReady()
	}
	start()
	s.siteOf(delay).putTemplate(client.Definition{Limit: 1, Paused: true})
	s.server.Kill()
	o := s.costing("anna", 500)
	o.Earlier, o.Later = []meeting{{User: "anna"}, delay}, []meeting{{User: "anna", Call: options{Cost: 300}}}
	o.Explicit, o.Settle = true, 100

	request := s.send(1, o)
	s.awaitWarning(1, "fails open")
	start()
	s.awaitWarning(1, "available again")
	_, err := s.operator.PatchTemplate(s.Context(), delay.Limiter+"/*", map[string]any{"paused": false})
	testenv.NoError(s, err)

	request.want(http.StatusOK)
	s.wantLeftAfterRelease("anna", 1000-100-300)
}

// Each member has a budget, and so has the company.
func payAllOrNone(s *site) {
	for concurrency := range 2 {
		s.useLimiter(options{Rate: "8000/365d", Concurrency: concurrency})
		s.putBudgets(budgets{"tokens": {Rate: "8000/365d"}})
		company := s.otherLimiter("acme", concurrency, nil)
		chat := s.costing("anna", 800)
		chat.Also, chat.Settle = []meeting{company}, 700

		s.wantHeader(s.send(1, chat).want(http.StatusOK), "RateLimit", `"requests";a=7200;`)
		s.wantBalancesAfterRelease("anna", amounts{"requests": 7300, "tokens": 7300})
		s.siteOf(company).wantLeftAfterRelease("acme", 300)

		for range 10 {
			s.wantHeader(s.send(1, chat).want(http.StatusTooManyRequests), "RateLimit", `"requests";a=300;`)
		}
		s.wantBalancesAfterRelease("anna", amounts{"requests": 7300, "tokens": 7300})
		s.siteOf(company).wantLeftAfterRelease("acme", 300)

		// The call's rate is only for the first limiter, and without a cost each pays 1.
		planned := s.order("ben")
		planned.Call.Rate, planned.Also = "10/365d", []meeting{company}
		s.wantHeader(s.send(1, planned).want(http.StatusOK), "RateLimit-Policy", `"requests";q=10;`)
		s.siteOf(company).wantLeftAfterRelease("acme", 299)
	}
}

// Each member's chats count for the team's owner too, and here the owner herself chats.
func payOnceIfNamedTwice(s *site) {
	for concurrency := range 2 {
		s.useLimiter(options{Rate: thousand, Concurrency: concurrency})
		chat := s.costing("anna", 800)
		chat.Also, chat.Settle = []meeting{{User: "anna"}}, 100

		s.send(1, chat).want(http.StatusOK)

		s.wantLeftAfterRelease("anna", 900)
	}
}

func refundAfterFailures(s *site) {
	s.options = options{Rate: thousand}
	passes := s.otherLimiter("acme", 0, nil)
	small, broken, nameless := passes, passes, passes
	small.Limiter, small.Options.Rate = passes.Limiter+"-small", "5/365d"
	broken.Limiter, broken.Options.Rate = passes.Limiter+"-broken", ""
	nameless.Limiter, nameless.User = passes.Limiter+"-nameless", ""
	s.get(1, "anna").want(http.StatusOK)
	s.siteOf(passes).get(1, "acme").want(http.StatusOK)

	for failing, status := range map[*meeting]int{
		&small: http.StatusUnprocessableEntity, &broken: http.StatusInternalServerError, &nameless: http.StatusInternalServerError,
	} {
		o := s.costing("anna", 100)
		o.Also = []meeting{passes, *failing}
		s.send(1, o).want(status)

		s.wantLeftAfterRelease("anna", 999)
		s.siteOf(passes).wantLeftAfterRelease("acme", 999)
	}

	// What an earlier admission of the request has paid is not refunded.
	o := s.costing("anna", 100)
	o.Earlier, o.Also = []meeting{{User: "anna", Call: options{Cost: 10}}}, []meeting{small}
	s.send(1, o).want(http.StatusUnprocessableEntity)
	s.wantLeftAfterRelease("anna", 989)
}

// Only the company has a concurrency.
func holdEachPermit(s *site) {
	s.options = options{Rate: thousand}
	company := s.otherLimiter("acme", 1, nil)
	ofCompany := func(user string) order {
		o := s.costing(user, 100)
		o.Also = []meeting{company}
		return o
	}
	download, gate := s.sendGated(0, ofCompany("anna"), "stream")
	gate.awaitHandler()
	gate.write("first")
	download.wantPiece("first")

	s.send(1, ofCompany("ben")).want(http.StatusTooManyRequests)
	s.wantLeftAfterRelease("ben", 1000)

	if s.framework.noticesLeaving {
		patient := ofCompany("carl")
		patient.Call.Wait = "10m"
		leaver := s.send(1, patient)
		s.siteOf(company).awaitPermits("acme", "1 in use, 1 waiting")
		leaver.leave()
		s.awaitLeft("carl", 1000)
		s.awaitPermits("carl", idle)
	}

	s.breakLeases(company.Limiter + "/acme")
	download.awaitCut(func() { gate.write("more") })
	s.awaitPermits("anna", idle)
}
