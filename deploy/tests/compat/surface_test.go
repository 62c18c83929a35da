package compat

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command"
)

type channel struct {
	t    *testing.T
	conn *websocket.Conn
}

func (s *server) dial() *channel {
	conn, _, err := websocket.DefaultDialer.Dial("ws"+strings.TrimPrefix(s.url, "http")+"/v1/ws", nil)
	testenv.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return &channel{t: s.t, conn: conn}
}

// exchange sends a message, unless it is empty, and returns its answer of the given type.
func (c *channel) exchange(message, answer string) document {
	c.t.Helper()
	if message != "" {
		testenv.NoError(c.t, c.conn.WriteMessage(websocket.TextMessage, []byte(message)))
	}
	testenv.NoError(c.t, c.conn.SetReadDeadline(time.Now().Add(waitTimeout)))
	var last []byte
	for {
		_, text, err := c.conn.ReadMessage()
		if err != nil {
			c.t.Fatalf("instead of %s: %v; last saw: %s", answer, err, last)
		}
		last = text
		switch d := flatten(string(text)); {
		case d["type"] == answer && d["ref"] == flatten(message)["ref"]:
			return d
		case d["type"] == "error" || d["type"] == "refused":
			c.t.Fatalf("%s was answered with %s, want the type %s", message, text, answer)
		}
	}
}

var metricLine = regexp.MustCompile(`(?m)^# TYPE (permitd_\w+) (\w+)`)

// tour uses the API as a program written for r does, and returns all answers.
func tour(s *server, r released.Release) answers {
	v := &visitor{server: s, channel: s.dial(), seen: answers{}}
	v.useLeasesAndPolicies(r)
	v.useAdditionsUpToFormat6(r)
	v.useLaterAdditions(r)
	v.listMetricsAndRoutes()
	return v.seen
}

// visitor sends the requests of a tour, and records the responses.
type visitor struct {
	*server
	channel *channel
	seen    answers
}

func (v *visitor) rest(status int, line, body string) document {
	response := v.expect(status, line, body)
	v.seen[fmt.Sprint(line, " ", status)] = response
	return response
}

func (v *visitor) message(text, wantType string) document {
	response := v.channel.exchange(text, wantType)
	v.seen[wantType+" "+response.text("ref")] = response
	return response
}

func (v *visitor) useLeasesAndPolicies(r released.Release) {
	const db = semaphores + "db"
	v.message("", "welcome")
	v.rest(201, "PUT /v1/policies/gold", guest(r, "c/gold.wasm"))
	v.rest(200, "PUT /v1/policies/gold?dry_run=true", guest(r, "c/gold.wasm"))
	v.rest(422, "PUT /v1/policies/bad", "\x00asm")
	v.rest(200, "POST /v1/policies/gold/evaluate", "requested=2")
	v.rest(201, "PUT "+db, `{"limit":3,"policy":{"name":"gold","timeout":"500ms","on_fault":"unavailable"}}`)
	v.rest(409, "DELETE /v1/policies/gold", "")
	lease := v.rest(200, "POST "+db+"/acquire", "permits=2&ttl=1h&attr.tier=gold")
	v.rest(200, "POST "+db+"/renew", "lease="+lease.text("lease"))
	v.rest(423, "POST "+db+"/acquire", "permits=2&wait=200ms&key=waiter&attr.tier=gold")
	v.rest(422, "POST "+db+"/acquire", "permits=4&attr.tier=gold")
	v.rest(400, "POST "+db+"/acquire", "wait=soon")
	v.rest(404, "POST "+semaphores+"none/acquire", "")

	const acquire = `{"type":"acquire","semaphore":"db","ttl":"1h","attributes":{"tier":"gold"},`
	held := v.message(acquire+`"ref":"held"}`, "granted")
	v.message(`{"type":"renew","ref":"renew","lease":"`+held.text("lease")+`"}`, "renewed")
	v.message(acquire+`"ref":"try","wait":"0"}`, "refused")
	v.message(acquire+`"ref":"waiter","wait":"1h"}`, "waiting")
	v.rest(403, "POST "+db+"/acquire", "")
	for _, path := range []string{
		"/healthz", "/readyz", "/v1/nodes", "/v1/semaphores", db, db + "/leases", db + "/waiters",
		"/v1/leases", "/v1/policies", "/v1/policies/gold",
	} {
		v.rest(200, "GET "+path, "")
	}
	for _, topic := range []string{"semaphores", "semaphore:db", "nodes", "policies", "events"} {
		v.message(fmt.Sprintf(`{"type":"watch","ref":%q,"topic":%[1]q}`, topic), "state")
		v.message(fmt.Sprintf(`{"type":"unwatch","ref":"unwatch","topic":%q}`, topic), "unwatched")
	}
	if r.Since(released.V05) {
		v.rest(200, "GET /v1/why", "")
		v.rest(200, "GET /v1/policies/gold/decisions", "")
		v.message(acquire+`"ref":"call","wait":"1h","call":"f3k9x2","attempt":2}`, "waiting")
		v.message(`{"type":"cancel","ref":"cancel call","of":"call","call":"f3k9x2"}`, "cancelled")
	}
	v.message(`{"type":"cancel","ref":"cancel","of":"waiter"}`, "cancelled")
	v.message(`{"type":"ping","ref":"ping"}`, "pong")
	v.seen["break"] = v.expect(200, "DELETE "+db+"/leases/"+held.text("id"), "")
	v.message("", "lost")
	v.rest(200, "POST "+db+"/release", "keep=1&lease="+lease.text("lease"))
	v.message(`{"type":"attach","ref":"attach","semaphore":"db","lease":"`+lease.text("lease")+`"}`, "granted")
	v.message(`{"type":"release","ref":"release","lease":"`+lease.text("lease")+`"}`, "released")
	v.rest(410, "POST "+db+"/renew", "lease="+lease.text("lease"))
}

func (v *visitor) useAdditionsUpToFormat6(r released.Release) {
	if r.Since(released.V03) {
		populateLimits(v.server, v.seen)
		const llm = semaphores + "llm-held"
		v.rest(423, "POST "+llm+"/acquire", "wait=0&cost.tokens=99")
		v.rest(422, "POST "+llm+"/acquire", "cost.tokens=101")
		for _, path := range []string{"/v1/templates", "/v1/upgrade", llm, llm + "/leases", llm + "/history"} {
			v.rest(200, "GET "+path, "")
		}
		v.seen["revoke"] = v.expect(200, "POST "+llm+"/leases/"+v.seen["charged"].text("id")+"/revoke", "")
	}
	if r.Since(released.V04) {
		populateQuotas(v.server, v.seen)
		const metered = semaphores + "metered"
		v.rest(429, "POST "+metered+"/consume", "cost.tokens=99&attr.tenant=acme")
		v.message(`{"type":"consume","ref":"consume","semaphore":"metered","cost":{"tokens":1}}`, "consumed")
		v.rest(200, "GET "+metered, "")
		v.rest(200, "POST "+metered+"/refill", "")
	}
	if r.Since(released.V05) {
		populatePauses(v.server, v.seen)
		v.rest(200, "GET /v1/semaphores?brief=true", "")
	}
	if r.Since(released.V06) {
		populateObserving(v.server, v.seen)
		v.message(exclusiveAcquire("first"), "granted")
		v.message(exclusiveAcquire("second"), "refused")
		for _, path := range []string{
			semaphores + "observed", semaphores + "observed/leases", "/v1/templates/trial-*", "/v1/overview?trouble=5",
		} {
			v.rest(200, "GET "+path, "")
		}
	}
}

func (v *visitor) useLaterAdditions(r released.Release) {
	if r.Since(released.V07) {
		v.rest(200, "GET "+semaphores+"metered/balances?share=acme", "")
	}
	if r.Since(released.V08) {
		v.expect(201, "PUT /v1/templates/paid%2F*", `{"budgets":{"calls":{"rate":"100/8760h"}}}`)
		v.expect(200, "POST "+semaphores+"paid%2Facme/consume", "cost.calls=75")
		v.rest(200, "GET /v1/templates/paid%2F*/balances", "")
		v.rest(200, "GET /v1/overview?include_waiting=true", "")
	}
	if r.Since(released.V10) {
		v.rest(200, "GET /v1/policies/gold/decisions?denials=true", "")
	}
	if r.Since(released.V11) {
		populateTopUps(v.server, v.seen)
		v.rest(200, "GET "+semaphores+"topped-up", "")
		v.rest(404, "POST "+semaphores+"topped-up/waiters/0000000000000000/promote", "")
	}
	if r.Since(released.V12) {
		populateKeyAndFreeze(v.server, v.seen)
		v.rest(200, "POST /v1/templates/frozen-*/resume-all", "")
	}
	if r.Since(released.V16) {
		populateList(v.server, v.seen)
		v.expect(201, "PUT "+semaphores+"polled", `{"limit":1,"paused":true}`)
		v.rest(423, "POST "+semaphores+"polled/acquire", "wait=0&key=poller&stay=1m&ttl=1h")
	}
	if r.Since(released.V20) {
		populateNamedRate(v.server, v.seen)
		v.rest(200, "GET "+semaphores+"named-rate", "")
	}
	if r.Since(released.V21) {
		populateUndeclared(v.server, v.seen)
		v.rest(200, "GET "+semaphores+"undeclared", "")
	}
}

func (v *visitor) listMetricsAndRoutes() {
	_, metrics := v.request("GET /metrics", "")
	v.seen["metrics"] = document{}
	for _, m := range metricLine.FindAllStringSubmatch(metrics, -1) {
		v.seen["metrics"][m[1]+".kind"] = m[2]
	}
	for path := range v.expect(200, "GET /openapi.json", "") {
		if route, ok := strings.CutSuffix(path, ".operationId"); ok {
			v.seen[route] = document{"route": true}
		}
	}
}

var (
	indexes = regexp.MustCompile(`\.\d+`)
	// These have the same value in every run, outside of lists.
	stableField = regexp.MustCompile(
		`(^|\.)(kind|status|type|state|semaphore|requested|weight|limit|replayed|was|ttl_ms|in_use|priority_step)$`)
	// Whether these appear depends on timing.
	unsteadyField = regexp.MustCompile(`^state events: events.node$|warnings|fault\.|evaluate_ns$`)
)

// shape returns the fields of all answers, each with its value if that is stable, and otherwise with its type.
func (a answers) shape() map[string]string {
	fields := map[string]string{}
	for request, d := range a {
		for path, v := range d {
			field := request + ": " + indexes.ReplaceAllString(path, "")
			if stableField.MatchString(path) && !indexes.MatchString(path) {
				fields[field] = fmt.Sprintf("%#v", v)
			} else if v != nil && !unsteadyField.MatchString(field) {
				fields[field] = fmt.Sprintf("%T", v)
			}
		}
	}
	return fields
}

// Only release 0.1 has exceptions. They are in a file, and on the upgrade page.
func TestAnswersMessagesAndMetricsHaveAllThatAReleaseHad(t *testing.T) {
	eachRelease(t, releases, func(t *testing.T, r released.Release) {
		var exceptions []*regexp.Regexp
		for line := range strings.Lines(readFile("testdata/0.1-exceptions.txt")) {
			line = strings.TrimSpace(line)
			if r == released.V01 && line != "" && line[0] != '#' {
				exceptions = append(exceptions, regexp.MustCompile(line))
			}
		}
		was := tour(start(t, r.NeedProgram(t), "--data=:memory:"), r).shape()
		is := tour(start(t, current, "--data=:memory:"), r).shape()
		for _, field := range slices.Sorted(maps.Keys(was)) {
			matchesField := func(e *regexp.Regexp) bool { return e.MatchString(field) }
			if was[field] != is[field] && !slices.ContainsFunc(exceptions, matchesField) {
				t.Errorf("%s: %s was %s, is %q", r, field, was[field], is[field])
			}
		}
	})
}

var (
	helpFlag    = regexp.MustCompile(`(?m)^ +(?:(-\w), )?(--[a-z0-9-]+)( \w+)?`)
	helpCommand = regexp.MustCompile(`(?m)^  ([a-z]+) +[A-Z0-9]`)
)

// The test walks through the help texts of a release. It gives each of today's commands all flags that the command had,
// with sample values. --help makes the command parse them and do nothing.
func TestEveryCommandAndFlagOfAReleaseIsAccepted(t *testing.T) {
	samples := map[string]string{ // by type, or by flag
		"": "true", " duration": "1s", " int": "1", " time": "1h", " BUDGET": "a=1", " SHARE": "a=1", " TENANT": "a=1",
		"--wasm-engine": "interpreter", "--budget": "a=1/1s", "--rate": "1/1s", "--time": "2026-01-01T00:00:00Z",
		"--quota": "b=1/day", "--share-budget": "*:a=1/1s", "--share-quota": "*:b=1/day",
	}
	eachRelease(t, releases, func(t *testing.T, r released.Release) {
		program := r.NeedProgram(t)
		commands := [][]string{nil}
		for i := 0; i < len(commands); i++ {
			args := append(slices.Clone(commands[i]), "--help")
			help := run(t, 0, program, args...)
			for _, m := range helpCommand.FindAllStringSubmatch(help, -1) {
				if !slices.Contains([]string{"permitd", "help", "completion", "readmit"}, m[1]) {
					commands = append(commands, append(slices.Clone(commands[i]), m[1]))
				}
			}
			for _, m := range helpFlag.FindAllStringSubmatch(help, -1) {
				short, long, valueType := m[1], m[2], m[3]
				sample, typed := samples[valueType]
				if !typed {
					sample = "1"
				}
				sample = cmp.Or(samples[long], sample)
				for name := range strings.FieldsSeq(short + " " + long) {
					args = append(args, name+"="+sample)
				}
			}
			var out strings.Builder
			code := command.Run(t.Context(), args, nil, &out, &out)
			usage := strings.Join(append([]string{"  permitd"}, commands[i]...), " ")
			if code != 0 || !strings.Contains(out.String(), usage) {
				t.Errorf("%q: exit code %d, want 0 and%s in\n%s", args, code, usage, &out)
			}
		}
		if len(commands) < 10 {
			t.Errorf("%s: found only the commands %q, want at least 10", r, commands)
		}
	})
}

func TestReleasedPolicyModulesDecideAsBefore(t *testing.T) {
	eachRelease(t, releases, func(t *testing.T, r released.Release) {
		for _, language := range []string{"c", "rust", "assemblyscript"} {
			module := filepath.Join(must(r.Source()), "policies/guests", language, "gold.wasm")
			decision := run(t, 0, current, "policy", "eval", module, "-n3", "--wasm-engine=interpreter", "--json")
			flatten(decision).has(t, "weight=6", "ttl_ms=5000")
		}
	})
}

// 5a33b60 is the commit of release 0.1.
func TestFlagsAndVariablesOf5a33b60TakeEffect(t *testing.T) {
	released.Need(t)
	t.Setenv("PERMITD_METRICS_SEMAPHORES", "1")
	t.Setenv("PERMITD_NODE_TIMEOUT", "2s")
	s := start(t, current, "--data=:memory:", "--wasm-engine=interpreter", "--max-requests=50", "--max-connections=50")
	s.expect(201, "PUT "+semaphores+"a", "limit=1")
	s.expect(201, "PUT "+semaphores+"b", "limit=7")
	_, metrics := s.request("GET /metrics", "")
	if !strings.Contains(metrics, `permitd_semaphore_limit{semaphore="_other"} 7`) {
		t.Error("PERMITD_METRICS_SEMAPHORES is ignored")
	}
	first := s.expect(201, "PUT /v1/policies/gold", guest(released.V01, "c/gold.wasm")).text("sha256")
	s.expect(200, "PUT /v1/policies/gold", guest(released.V01, "rust/gold.wasm"))
	run(t, 0, current, "policy", "put", "gold", "--sha256", first, "--url", s.url)
	s.expect(200, "GET /v1/policies/gold", "").has(t, "sha256="+first)
	run(t, 0, current, "health", s.url)
	run(t, 0, current, "--version")
	run(t, 78, current, "--data=:memory:", "--listen=127.0.0.1:0", "--max-requests=-1")
}
