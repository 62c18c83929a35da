package server

import (
	"encoding/base64"
	"fmt"
	"strings"
	"sync"
	"testing"
)

const fromMachine = "fleet-lock-protocol: true"

func machine(id string) string {
	return fmt.Sprintf(`{"client_params":{"id":%q,"group":"workers"},"later":1}`, id)
}

func TestOneMachineOfAGroupRebootsAtATime(t *testing.T) {
	t.Parallel()
	s := serve(t)
	ask := func(status int, what, id string) string {
		t.Helper()
		return s.expectStatus(status, "POST", "/fleetlock/v1/"+what, machine(id), fromMachine)
	}
	ask(200, "steady-state", "a") // before there is a semaphore
	var asked sync.WaitGroup
	for range 5 {
		asked.Go(func() { ask(200, "pre-reboot", "a") })
	}
	asked.Wait()
	s.expectStatus(200, "PATCH", "/v1/semaphores/fleetlock%2Fworkers",
		"limit=2") // with one lease, there is room for one more
	ask(200, "pre-reboot", "b")
	var refused struct{ Kind, Value string }
	mustUnmarshal(t, ask(409, "pre-reboot", "c"), &refused)
	if refused.Kind != fleetlockFull || !strings.Contains(refused.Value, "2 of 2") {
		t.Errorf(`got %+v, want %s with "2 of 2"`, refused, fleetlockFull)
	}
	for range 3 { // also twice within a minute
		ask(200, "steady-state", "a")
		ask(200, "steady-state", "a")
		ask(200, "pre-reboot", "a")
	}
	ask(409, "pre-reboot", "c")
	leases := s.expectStatus(200, "GET", "/v1/leases", "")
	assertContains(t, leases, `"via":"fleetlock"`)
	assertLacks(t, leases, "ends_in_ms")
}

func TestWhatIsNoFleetLockIsRefusedAsItsClientsReadIt(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	for _, test := range []struct {
		status                    int
		token, body, header, kind string
	}{
		{200, "ops-token", machine("a"), fromMachine, ""},
		{401, "other", machine("a"), fromMachine, kindUnauthenticated},
		{403, "ci-token", machine("a"), fromMachine, kindForbidden},
		{400, "ops-token", machine("a"), "fleet-lock-protocol: yes", kindBadRequest},
		{400, "ops-token", machine(""), fromMachine, kindBadRequest},
		{400, "ops-token", `{"client_params":{"id":"a","group":"a/b"}}`, fromMachine, kindBadRequest},
		{400, "ops-token", "id=a", fromMachine, kindBadRequest},
	} {
		inURL := base64.StdEncoding.EncodeToString([]byte("zincati:" + test.token)) // http://zincati:TOKEN@…/fleetlock
		text := s.expectStatus(test.status, "POST", "/fleetlock/v1/pre-reboot", test.body, test.header,
			"Authorization: Basic "+inURL)
		if test.status == 200 {
			continue
		}
		var refusal struct{ Kind, Value string }
		mustUnmarshal(t, text, &refusal)
		if refusal.Kind != test.kind || refusal.Value == "" {
			t.Errorf("%+v: got %s, want the kind %s and a value", test, text, test.kind)
		}
	}
}
