package server

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/testenv"
	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/monitor"
)

// awaitState reads states until done accepts one, and returns it.
func (w *wire) awaitState(what string, done func(message) bool) message {
	w.t.Helper()
	return testenv.Await(w.t, what, func() (message, bool) {
		m := w.expect("state")
		return m, done(m)
	})
}

func TestWatchingTellsWhatThereIsAndThenWhatChanges(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.answers(201, "PUT", db, "limit=2")
	s.answers(201, "PUT", "/v1/semaphores/idle", "limit=2")
	w := s.open()
	w.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	if m := w.expect("state"); m["full"] != true || m["ref"] != "w" || len(m["semaphores"].([]any)) != 2 {
		t.Errorf("%v", m)
	}
	s.take("db", "")
	m := w.expect("state")
	if list := m["semaphores"].([]any); m["full"] != false || len(list) != 1 || list[0].(message)["status"].(message)["in_use"] != 1.0 {
		t.Errorf("%v", m)
	}
	s.answers(204, "DELETE", "/v1/semaphores/idle", "")
	if m := w.awaitState("one is gone", func(m message) bool { return m["gone"] != nil }); fmt.Sprint(m["gone"]) != "[idle]" {
		t.Errorf("%v", m)
	}
	w.send(`{"type":"unwatch","ref":"u","topic":"semaphores"}`)
	w.expect("unwatched")
}

// The readings of a large topic are seconds apart.
func TestTimeAloneChangesNoWatchedSemaphore(t *testing.T) {
	now := time.Now()
	read := func(after time.Duration, nextEndMS int64) *item {
		var v semaphore
		v.Status.NextEndMS = nextEndMS
		return semaphoreItem(v, now.Add(after))
	}
	if read(5*time.Second, 0).differs(read(0, 0)) {
		t.Error("an idle semaphore has changed")
	}
	if read(5*time.Second, 25_000).differs(read(0, 30_000)) {
		t.Error("a semaphore has changed whose lease only got older")
	}
	if !read(5*time.Second, 30_000).differs(read(0, 30_000)) {
		t.Error("a renewal is no change")
	}
}

func TestWatchingASemaphoreTellsWhoHoldsAndWhoWaits(t *testing.T) {
	t.Parallel()
	leader, others := leading(t, replicas(t, 2))
	for _, s := range []*replica{leader, others[0]} {
		held := s.take("db", "limit=1&holder=anna")
		w := s.open()
		w.send(`{"type":"watch","ref":"w","topic":"semaphore:db"}`)
		if m := w.expect("state"); m["leases"].([]any)[0].(message)["holder"] != "anna" || len(m["semaphores"].([]any)) != 1 {
			t.Errorf("%v", m)
		}
		go s.ask("POST", db+"/acquire", "wait=1m&holder=bert&ttl=1s")
		m := w.awaitState("it has waiters", func(m message) bool { return m["waiters"] != nil })
		if waiter := m["waiters"].([]any)[0].(message); waiter["holder"] != "bert" || waiter["ahead"] != 0.0 {
			t.Errorf("%v", m)
		}
		s.answers(200, "POST", "/v1/release", "lease="+held)
		s.awaitFree()
	}
}

func TestNodesAndEventsAreWatchedByThoseWhoMay(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	w := s.open(ops)
	w.send(`{"type":"watch","ref":"n","topic":"nodes"}`)
	if m := w.expect("state"); m["nodes"].(message)["quorum"] != 1.0 {
		t.Errorf("%v", m)
	}
	w.send(`{"type":"watch","ref":"e","topic":"events"}`)
	w.expect("state")
	s.answers(200, "PATCH", db, "limit=7", ops)
	m := w.awaitState("an event comes", func(m message) bool { return m["topic"] == "events" })
	if m["events"].([]any)[0].(message)["type"] != "semaphore_changed" {
		t.Errorf("%v", m)
	}
	other := s.open(ci)
	other.send(`{"type":"watch","ref":"w","topic":"nodes"}`)
	if m := other.expect("refused"); m["kind"] != "forbidden" {
		t.Errorf("%v", m)
	}
}

func TestATokenHearsNothingOfSemaphoresThatItIsNotFor(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	s.answers(201, "PUT", "/v1/semaphores/secret", "limit=1", ops)
	page := s.answers(200, "POST", "/v1/tokens", "semaphores=db&scopes=read", ops, "Accept: text/plain")
	w := s.open("Authorization: Bearer " + page)
	w.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	w.expect("state")
	operator := s.open(ops)
	operator.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	operator.expect("state")
	s.answers(204, "DELETE", "/v1/semaphores/secret", "", ops)
	operator.awaitState("the deletion is published", func(m message) bool { return m["gone"] != nil })
	s.answers(200, "PATCH", db, "limit=7", ops)
	if m := w.expect("state"); m["gone"] != nil || len(m["semaphores"].([]any)) != 1 {
		t.Errorf("%v", m)
	}
	s.answers(201, "PUT", "/v1/semaphores/secret", "limit=1", ops)
	both := `{"permits":{"db":1,"secret":1},"wait":"1m"}`
	s.answers(200, "POST", "/v1/acquire", both, ops)
	go s.ask("POST", "/v1/acquire", both, ops)
	for _, path := range []string{db + "/leases", db + "/waiters"} {
		testenv.AwaitText(t, `"db"`, func() string {
			text := s.answers(200, "GET", path, "", "Authorization: Bearer "+page)
			if strings.Contains(text, "secret") {
				t.Errorf("%s: %s", path, text)
			}
			return text
		})
	}
	s.answers(204, "DELETE", "/v1/semaphores/secret?break=true", "", ops)
}

func TestMetricsTellWhatHappens(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *Config) { c.MetricsSemaphores = 2 })
	for i := range 4 {
		s.take(fmt.Sprint("s", i), "limit=1")
	}
	s.answers(423, "POST", "/v1/semaphores/s0/acquire", "wait=0")
	text := s.answers(200, "GET", "/metrics", "")
	for _, line := range []string{
		`permitd_acquires_total{outcome="granted",semaphore="s0"} 1`,
		`permitd_acquires_total{outcome="granted",semaphore="_other"} 2`,
		`permitd_acquires_total{outcome="no_permit",semaphore="s0"} 1`,
		`permitd_semaphore_in_use{semaphore="s1"} 1`,
		`permitd_semaphore_in_use{semaphore="_other"} 2`,
		`permitd_leader 1`,
		`permitd_elections_total{reason="cold_start"} 1`,
		`permitd_batch_commit_seconds_count `,
		`permitd_leases_lost_total{reason="expired",semaphore="s0"} 0`,
		`permitd_nodes_in_quorum 1`,
		`permitd_node_state{node="memory",state="up"} 1`,
		`permitd_http_request_duration_seconds_count{code="423",method="POST",route="/v1/semaphores/:name/acquire"} 1`,
		`permitd_build_info{`,
	} {
		if !strings.Contains(text, line) {
			t.Errorf("no %s in %s", line, text)
		}
	}
}

func TestTheLastMinutesAreRemembered(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.take("db", "limit=1")
	s.answers(423, "POST", db+"/acquire", "wait=0")
	var o observer
	for i := range monitor.SamplesMax + 5 {
		s.observe(&o, time.Now().Add(time.Duration(i)*monitor.SampleEvery))
	}
	var h historyColumns
	read(t, s.answers(200, "GET", "/v1/history?semaphore=db", ""), &h)
	if len(h.At) != monitor.SamplesMax || len(h.WaitP99MS) != monitor.SamplesMax || h.InUse[0] != 1 {
		t.Errorf("%+v", h)
	}
	var all list[recentUse]
	read(t, s.answers(200, "GET", "/v1/history", ""), &all)
	if use := all.Items[0]; len(use.InUse) != monitor.SamplesMax/monitor.SamplesOfUse || use.InUse[0] != 1 || use.Limit[0] != 1 {
		t.Errorf("%+v", use)
	}
	s.answers(404, "GET", "/v1/history?semaphore=none", "")
	s.answers(204, "DELETE", db+"?break=true", "")
	s.metrics.Track(nil)
	if text := s.answers(200, "GET", "/metrics", ""); strings.Contains(text, `permitd_acquires_total{outcome="granted",semaphore="db"}`) {
		t.Error("a semaphore that is no more has metrics")
	}
}

func TestEveryErrorHasItsStatus(t *testing.T) {
	t.Parallel()
	s := serve(t)
	kinds := regexp.MustCompile(`engine.Error\{Kind: "(\w+)"|Err\w+ += &Error\{Kind: "(\w+)"`)
	found := 0
	for _, file := range []string{"../engine/semaphore/error.go", "../policies/policy.go"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, kind := range kinds.FindAllStringSubmatch(string(text), -1) {
			found++
			if p := s.problemOf(&engine.Error{Kind: kind[1] + kind[2]}); p.Status == 0 || p.Kind == kindInternal {
				t.Errorf("%s has no status", kind[1]+kind[2])
			}
		}
	}
	if found < 20 {
		t.Errorf("only %d kinds were found", found)
	}
	for err, want := range map[error]string{
		&engine.Error{Kind: "invalid", Field: "x"}: kindBadRequest,
		engine.ErrClosed:     kindDraining,
		http.ErrNotSupported: kindInternal,
	} {
		if p := s.problemOf(err); p.Kind != want || p.Status != statuses[want] {
			t.Errorf("%v: %+v", err, p)
		}
	}
}
