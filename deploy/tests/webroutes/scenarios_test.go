package webroutes

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"strings"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

type scenario struct {
	name string
	run  func(*site)
	// runsAlone is for a scenario that would disturb the others in the shared processes.
	runsAlone bool
}

// scenarios run against each framework.
var scenarios = []scenario{
	{name: "two processes share a user's rate", run: shareARate},
	{name: "a list of rates applies whole", run: enforceAList},
	{name: "each user has a name", run: nameEachUser},
	{name: "a mistake gives 500", run: answerMistakes},
	{name: "a policy chooses its status", run: passOnADenial},
	{name: "an unavailable policy is no outage", run: refuseWhileAPolicyFails},
	{name: "a trial sends no headers", run: hideATrial},
	{name: "a stream holds its permit", run: holdDuringAStream},
	{name: "a caller leaves while it waits", run: leaveWhileWaiting},
	{name: "a caller leaves while its handler runs", run: leaveDuringTheHandler},
	{name: "a caller leaves while it reads", run: leaveWhileReading},
	{name: "a hang-up frees the permit of an estimate", run: settleAfterAHangUp},
	{name: "an exception releases the permit", run: releaseAfterExceptions},
	{name: "a lost lease cuts the response off", run: cutOffAfterALoss},
	{name: "an abusive user leaves room for others", run: serveBesideAnAbuser},
	{name: "a new concurrency applies to known users", run: changeTheConcurrency},
	{name: "a limit that does not hold is logged", run: warnOfLiftedLimits},
	{name: "a full server refuses new users", run: refuseNewUsers},
	{name: "a killed leader costs no request", run: surviveAKilledLeader},
	{name: "a refused connection is retried", run: retryARefusedConnection},
	{name: "an outage gives 503", run: refuseInAnOutage},
	{name: "an outage passes with fail_open", run: failOpenInAnOutage},
	{name: "a frozen server is an outage", run: giveUpOnAFrozenServer},
	{name: "a busy process is no outage", run: keepTheLimitWhileBusy, runsAlone: true},
}

// accountScenarios run against the frameworks with testsAccounts.
var accountScenarios = []scenario{
	{name: "balances charges nothing", run: readBalances},
	{name: "reset gives the rate back", run: resetAUser},
	{name: "reset fills an operator's rate", run: resetUnderATemplate},
	{name: "reset fills a tenant's rate", run: resetATenantsRate},
	{name: "reset spares another caller's rate", run: keepAnotherRate},
	{name: "reset puts a new plan in force", run: resetToANewPlan},
	{name: "a rate without counts is reported", run: reportARateWithoutCounts},
	{name: "a number is a cost in each rate", run: payANumber},
	{name: "a cost above the burst gives 422", run: refuseAnImpossibleCost},
	{name: "settle corrects an estimate", run: settleEstimates},
	{name: "a lease for a cost outlasts its caller and its loss", run: settleAfterTrouble},
	{name: "a request takes one permit of a limiter", run: shareThePermit},
	{name: "a middleware charges a request once", run: payOnceOrTwice},
	{name: "a further admit is checked and settled", run: settleAFurtherAdmit},
	{name: "a further meeting pays the cost that each budget counts", run: payWhatBudgetsCount},
	{name: "a policy prices each admit", run: priceEachAdmit},
	{name: "a further rate applies", run: applyAFurtherRate},
	{name: "a settle corrects what paid its estimate, and nothing else", run: settleEachForm},
	{name: "a settle that would miss its estimate fails", run: refuseAMissedSettle},
	{name: "a budget of tokens checks the whole estimate", run: checkTokensAtAdmission},
	{name: "tokens that a policy has priced stay", run: keepAPolicysTokens},
	{name: "a request admits three times", run: admitThreeTimes},
	{name: "two middlewares of a limiter are settled as one", run: settleTwoMiddlewares},
	{name: "a second cost above the burst gives 422", run: refuseASecondCostAboveTheBurst},
	{name: "a settle outlasts a timeout, a hang-up and an outage", run: settleTokensAfterTrouble},
	{name: "no user becomes a label", run: hideUsersFromMetrics},
	{name: "an outage reaches balances, reset and settle", run: answerCallsInAnOutage},
	{name: "admits behind a permit share one balance", run: checkParallelAdmits},
	{name: "each step of a loop sees what the earlier steps have used", run: settleEachStep},
	{name: "a request keeps a bounded number of leases", run: boundLaterLeases},
	{name: "a fixed cost leaves the settle to the estimate", run: passOverAFixedCost},
	{name: "the lease of a later admission settles that admission", run: settleALaterLease},
	{name: "a timeout frees the permit of an estimate", run: settleAfterATimeout},
	{name: "a settle after a hang-up outlasts a failover", run: settleAcrossAFailover},
	{name: "a lost lease is still settled", run: settleALostLease},
	{name: "several limiters are paid all or none", run: payAllOrNone},
	{name: "a failure of one limiter refunds the others", run: refundAfterFailures},
	{name: "each of several limiters has its permit", run: holdEachPermit},
	{name: "a user that a call names twice pays once", run: payOnceIfNamedTwice},
	{name: "the latest plan of a request stays in force", run: keepTheLatestPlan},
	{name: "a request from an outage pays once the server is back", run: payAfterAnOutage},
}

const (
	idle    = "0 in use, 0 waiting"
	running = "1 in use, 0 waiting"
)

func (s *site) wantHeader(headers http.Header, name, prefix string) {
	s.Helper()
	if got := headers.Values(name); len(got) != 1 || !strings.HasPrefix(got[0], prefix) {
		s.Errorf("got the header %s: %q, want one that begins with %q", name, got, prefix)
	}
}

func (s *site) putTemplate(d client.Definition) {
	s.Helper()
	_, err := s.operator.PutTemplate(s.Context(), s.limiter+"/*", d, 0)
	testenv.NoError(s, err)
}

func shareARate(s *site) {
	s.options = options{Rate: "2/h"}

	first := s.get(0, "anna").want(http.StatusOK)
	second := s.get(1, "anna").want(http.StatusOK)
	refusal := s.get(0, "anna").want(http.StatusTooManyRequests)

	s.wantHeader(first, "RateLimit-Policy", `"requests";q=2;w=3600`)
	s.wantHeader(first, "RateLimit", `"requests";a=1;r=1;w=`)
	s.wantHeader(second, "RateLimit", `"requests";a=0;r=0;w=`)
	s.wantHeader(refusal, "RateLimit-Policy", `"requests";q=2;w=3600`)
	s.wantHeader(refusal, "RateLimit", `"requests";a=0;r=0;w=`)
	if got, _ := strconv.Atoi(refusal.Get("Retry-After")); got < 1500 || got > 1800 {
		s.Errorf("got Retry-After: %q, want nearly the 1800 s of one refill", refusal.Get("Retry-After"))
	}

	// Another user has a budget of its own, here with the rate and the cost of a paid plan.
	paid := s.order("ben")
	paid.Call = options{Rate: "10/h", Cost: map[string]int64{"requests": 3}}
	s.wantHeader(s.send(1, paid).want(http.StatusOK), "RateLimit", `"requests";a=7;`)
}

// The longer period is the one that runs out. In an outage, fail_open treats a list like one rate.
func enforceAList(s *site) {
	s.options = options{Rate: "1/day;9/h", FailOpen: true}

	first := s.get(0, "anna").want(http.StatusOK)
	refusal := s.get(1, "anna").want(http.StatusTooManyRequests)

	s.wantHeader(first, "RateLimit-Policy", `"requests";q=9;w=3600, "requests2";q=1;w=86400`)
	s.wantHeader(refusal, "RateLimit", `"requests";a=8;r=8;w=`)
	if got, _ := strconv.Atoi(refusal.Get("Retry-After")); got < 80_000 || got > 86_400 {
		s.Errorf("got Retry-After: %q, want nearly a day", refusal.Get("Retry-After"))
	}

	s.server.Kill()
	s.get(0, "anna").want(http.StatusOK)
}

// Even fail_open must not turn a mistake into a request without a limit.
func answerMistakes(s *site) {
	s.options = options{FailOpen: true}
	s.get(0, "a user of a limiter that has no rate and no template").want(http.StatusInternalServerError)

	invalid := s.order("anna")
	invalid.Call.Rate = "5 per minute"
	s.send(0, invalid).want(http.StatusInternalServerError)

	// The applications have no token.
	hash := strings.Repeat("ab", 32)
	tokens := fmt.Sprintf("- {name: other, sha256: %s, scopes: [lease], semaphores: [db]}\n", hash)
	s.startServer("--tokens", testenv.TempFile(s, tokens))
	valid := s.order("anna")
	valid.Call.Rate = "5/m"
	s.send(1, valid).want(http.StatusInternalServerError)
}

func passOnADenial(s *site) {
	s.putTemplate(client.Definition{Limit: 5, Policy: &client.Binding{Name: "builtin:size", Config: "bytes 1000"}})
	s.options = options{Concurrency: 5, FailOpen: true}
	upload := s.order("anna")

	upload.Call.Attributes = map[string]string{"bytes": "2000"}
	s.send(0, upload).want(http.StatusOK)

	upload.Call.Attributes = map[string]string{"bytes": "6000"}
	s.send(0, upload).want(http.StatusUnprocessableEntity)

	upload.Call.Attributes = map[string]string{"bytes": "many"}
	if got := s.send(0, upload).want(http.StatusForbidden).Get("Retry-After"); got != "" {
		s.Errorf("got Retry-After: %s, want none, since waiting cannot help", got)
	}
}

// The server answers 503 because its policy crashes. If that counted as an outage, fail_open would bypass the policy.
func refuseWhileAPolicyFails(s *site) {
	crashesAtWeightTwo, err := os.ReadFile("../../../policies/testdata/crash-rust.wasm")
	testenv.NoError(s, err)
	_, err = s.operator.PutPolicy(s.Context(), "crash", bytes.NewReader(crashesAtWeightTwo))
	testenv.NoError(s, err)
	s.putTemplate(client.Definition{Limit: 5, Policy: client.Chain(
		client.Binding{Name: "builtin:size", Config: "bytes 1000"},
		client.Binding{Name: "crash", OnFault: "unavailable"},
	)})

	for process, concurrency := range []int{0, 5} {
		s.options = options{Concurrency: concurrency, FailOpen: true}
		upload := s.order("anna")
		upload.Call.Attributes = map[string]string{"bytes": "2000"}

		s.wantHeader(s.send(process, upload).want(http.StatusServiceUnavailable), "Retry-After", "1")
	}
}

// Callers that saw the headers of a budget that only observes would slow down for nothing.
func hideATrial(s *site) {
	limits := &client.Limits{Budgets: map[string]client.Budget{"requests": {Rate: "1/h"}}}
	s.putTemplate(client.Definition{Limit: 1, Limits: limits, ObserveOnly: true})

	for process, concurrency := range []int{0, 1} {
		s.options = options{Rate: "1/h", Concurrency: concurrency}
		if got := s.get(process, "anna").want(http.StatusOK).Get("RateLimit"); got != "" {
			s.Errorf("with the concurrency %d, got RateLimit: %s, want none", concurrency, got)
		}
	}
}

func holdDuringAStream(s *site) {
	s.options = options{Concurrency: 2, Rate: "100/h"}
	download, gate := s.stream(0, "anna")
	s.stream(1, "anna")
	s.wantHeader(download.response.Header, "RateLimit", `"requests";a=99;`)

	refusal := s.get(1, "anna").want(http.StatusTooManyRequests)
	s.wantHeader(refusal, "Retry-After", "")
	s.wantHeader(refusal, "RateLimit", `"requests";`)
	s.get(1, "ben").want(http.StatusOK)
	gate.write("second")
	download.wantPiece("second")

	gate.close()
	download.want(http.StatusOK)
	s.awaitPermits("anna", running)
	s.get(1, "anna").want(http.StatusOK)
}

func leaveWhileWaiting(s *site) {
	s.options = options{Concurrency: 1, Wait: "10m"}
	holder, gate := s.hold(0, "anna")
	leaver := s.get(1, "anna")
	s.awaitPermits("anna", "1 in use, 1 waiting")
	patient := s.get(1, "anna")
	s.awaitPermits("anna", "1 in use, 2 waiting")

	leaver.leave()
	if s.framework.noticesLeaving {
		s.awaitPermits("anna", "1 in use, 1 waiting")
	}

	gate.close()
	holder.want(http.StatusOK)
	patient.want(http.StatusOK)
	s.awaitPermits("anna", idle)
}

// A user must not get more handlers than its concurrency by disconnecting from each.
func leaveDuringTheHandler(s *site) {
	s.options = options{Concurrency: 1, Wait: "500ms"}
	leaver, gate := s.hold(0, "anna")

	leaver.leave()
	status := s.get(1, "anna").status()
	if status != http.StatusTooManyRequests && !gate.hasHandlerEnded(testenv.Patience/10) {
		s.Errorf("got the status %d while the first handler still runs, want 429", status)
	}

	gate.close()
	s.awaitPermits("anna", idle)
}

func leaveWhileReading(s *site) {
	s.options = options{Concurrency: 1}
	download, gate := s.stream(0, "anna")
	s.awaitPermits("anna", running)

	download.leave()

	testenv.AwaitEqual(s, "the permits", idle, func() string {
		gate.write("more") // A WSGI server notices a disconnect only when it writes.
		return s.permits("anna")
	})
}

func releaseAfterExceptions(s *site) {
	s.options = options{Concurrency: 1}
	failing := s.order("anna")
	failing.Handler = "fail"
	s.send(0, failing).want(http.StatusInternalServerError)
	s.awaitPermits("anna", idle)

	download, gate := s.stream(1, "anna")
	gate.write("fail")
	download.awaitCut(func() {})
	s.awaitPermits("anna", idle)
}

// A revoked lease keeps its permit until the holder releases it, and a broken one does not.
func cutOffAfterALoss(s *site) {
	s.options = options{Concurrency: 1}
	for process, user := range []string{"revoked", "broken"} {
		download, gate := s.stream(process, user)
		end := s.operator.Revoke
		if user == "broken" {
			end = s.operator.Break
		}

		for lease, err := range s.operator.Leases(s.Context(), client.LeaseFilter{Semaphore: s.limiter + "/" + user}) {
			testenv.NoError(s, err)
			_, err = end(s.Context(), s.limiter+"/"+user, lease.ID, "a test")
			testenv.NoError(s, err)
		}

		download.awaitCut(func() { gate.write("more") })
		s.awaitPermits(user, idle)
	}
}

// The abuser sends more requests than a process has threads. If they waited for the permit, nobody would be served.
func serveBesideAnAbuser(s *site) {
	s.options = options{Concurrency: 1}
	s.hold(0, "abuser")

	var flood []*call
	for range 48 {
		flood = append(flood, s.get(0, "abuser"))
	}
	s.get(0, "anna").want(http.StatusOK)

	for _, request := range flood {
		request.want(http.StatusTooManyRequests)
	}
	s.awaitPermits("abuser", running)
}

// The second process has newer code, with a higher concurrency. Each request gets the number of its own process.
func changeTheConcurrency(s *site) {
	s.options = options{Concurrency: 1, Rate: "100/h"}
	s.hold(0, "anna")

	s.options.Concurrency = 2
	s.hold(1, "anna")
	s.get(1, "anna").want(http.StatusTooManyRequests)

	s.options.Concurrency = 1
	s.hold(0, "ben")
	s.options.Concurrency = 2
	s.get(1, "ben").want(http.StatusOK)
	s.awaitPermits("ben", "1 in use, 0 waiting")
	s.options.Concurrency = 1
	s.get(0, "ben").want(http.StatusTooManyRequests)
}

func warnOfLiftedLimits(s *site) {
	s.putTemplate(client.Definition{Limit: 3})

	s.options = options{Rate: "1/h"}
	s.get(0, "anna").want(http.StatusOK)
	s.get(0, "anna").want(http.StatusTooManyRequests) // The template sets no rate, so that of the code holds.

	s.options = options{Concurrency: 1}
	for range 3 {
		s.hold(1, "ben")
	}
	s.awaitWarning(1, "higher limit")

	s.limiter += "-bare" // A client refuses a second limiter with the same name and other options.
	s.putTemplate(client.Definition{Limit: 3})
	s.options = options{}
	s.get(0, "carl").want(http.StatusOK)
	s.awaitWarning(0, "limits no rate")
}

func refuseNewUsers(s *site) {
	s.startServer("--max-semaphores", "1")
	s.options = options{Concurrency: 2, FailOpen: true}
	s.hold(0, "anna")

	s.get(0, "ben").want(http.StatusTooManyRequests)
	s.get(0, "carl").want(http.StatusTooManyRequests)

	s.get(0, "anna").want(http.StatusOK)
	s.awaitWarning(0, "refuses new users")
}
