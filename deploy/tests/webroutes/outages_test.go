package webroutes

import (
	"net/http"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

func surviveAKilledLeader(s *site) {
	leader := s.useCluster()
	s.options = options{Concurrency: 1, Rate: "100/h"}
	download, gate := s.stream(0, "anna")
	s.get(1, "ben").want(http.StatusOK)

	leader.Kill()

	for _, request := range []*call{s.get(0, "carl"), s.get(1, "dora")} {
		s.wantHeader(request.want(http.StatusOK), "RateLimit", `"requests";`)
	}
	s.get(1, "anna").want(http.StatusTooManyRequests)
	gate.write("second")
	download.wantPiece("second")
	gate.close()
	download.want(http.StatusOK)
	s.awaitPermits("anna", idle)
}

// One process has had a connection, and the other one has not.
func retryARefusedConnection(s *site) {
	s.options = options{Rate: "100/h"}
	s.get(0, "anna").want(http.StatusOK)

	s.server.Kill()
	requests := []*call{s.get(0, "ben"), s.get(1, "carl")}
	time.Sleep(time.Second) // This is the length of the outage.
	s.startServer()

	for _, request := range requests {
		s.wantHeader(request.want(http.StatusOK), "RateLimit", `"requests";a=99;`)
	}
}

func refuseInAnOutage(s *site) {
	s.options = options{Rate: "100/h", UnavailableAfter: "500ms"}
	s.server.Kill()

	for process := range s.apps {
		s.wantHeader(s.get(process, "anna").want(http.StatusServiceUnavailable), "Retry-After", "1")
	}
	s.get(0, "anna").want(http.StatusServiceUnavailable)
	s.awaitWarning(0, "answers 503")

	s.startServer()
	for process := range s.apps {
		s.awaitStatus(process, "anna", http.StatusOK)
	}
}

// The request from before the outage still counts in its own process, but the other process cannot know of it.
func failOpenInAnOutage(s *site) {
	s.options = options{Concurrency: 1, Rate: "1/h", FailOpen: true, UnavailableAfter: "10m"}
	holder, gate := s.hold(0, "anna")

	s.server.Kill()

	s.get(0, "anna").want(http.StatusTooManyRequests)
	s.awaitWarning(0, "fails open")
	other, otherGate := s.hold(1, "anna")
	s.get(1, "anna").want(http.StatusTooManyRequests)
	// A request that asked permitd would try to connect for ten minutes, so an answer shows that it has not asked.
	patient := s.order("ben")
	patient.Call.Wait = "10m"
	s.send(1, patient).want(http.StatusOK)
	otherGate.close()
	other.want(http.StatusOK)
	s.awaitStatus(1, "anna", http.StatusOK) // The rate is used up, and passes.
	gate.close()
	holder.want(http.StatusOK)

	s.startServer()
	s.awaitWarning(1, "available again")
	s.awaitStatus(1, "carl", http.StatusTooManyRequests)
}

// A frozen server keeps its connections open, so only the limiter's own timer ends a wait, however long that may be.
func giveUpOnAFrozenServer(s *site) {
	s.options = options{Concurrency: 1, Wait: "10m", UnavailableAfter: "500ms"}
	s.awaitStatus(0, "anna", http.StatusOK)
	s.awaitPermits("anna", idle)

	s.freezeServer()
	s.get(0, "anna").want(http.StatusServiceUnavailable)
	testenv.NoError(s, s.server.Signal(syscall.SIGCONT))

	s.awaitStatus(0, "anna", http.StatusOK)
	s.awaitPermits("anna", idle)
}

// permitd answers while the process is blocked for longer than unavailable_after. A timeout that fired before the
// answer was read would report an outage, and fail_open would then let the request pass.
func keepTheLimitWhileBusy(s *site) {
	s.options = options{Rate: "1/h", FailOpen: true, UnavailableAfter: "1s"}
	s.awaitStatus(0, "anna", http.StatusTooManyRequests)

	s.freezeServer()
	busy := s.order("anna")
	busy.BusyMS = 1500
	request := s.send(0, busy)
	s.awaitWarning(0, "busy")
	testenv.NoError(s, s.server.Signal(syscall.SIGCONT))

	request.want(http.StatusTooManyRequests)
}

// freezeServer returns when all threads of the server have stopped.
func (s *site) freezeServer() {
	s.Helper()
	testenv.NoError(s, s.server.Signal(syscall.SIGSTOP))
	_, err := syscall.Wait4(s.server.PID(), nil, syscall.WUNTRACED, nil)
	testenv.NoError(s, err)
}
