package compat

import (
	"cmp"
	"crypto/sha256"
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
	"github.com/permitd/permitd/policies"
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

// tour uses the API as a program written for the last release does, and returns all answers.
func tour(s *server) answers {
	v := &visitor{server: s, channel: s.dial(), seen: answers{}}
	v.useLeasesAndPolicies()
	v.useBudgetsAndTrials()
	v.useOperatorsCalls()
	v.useWhatRequestsName()
	v.usePoolsAndPeeks()
	v.useLimitersAndQuotaBackoffs()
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

func (v *visitor) useLeasesAndPolicies() {
	const db = semaphores + "db"
	v.message("", "welcome")
	v.rest(201, "PUT /v1/policies/gold", guest(released.Last, "c/gold.wasm"))
	v.rest(200, "PUT /v1/policies/gold?dry_run=true", guest(released.Last, "c/gold.wasm"))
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
	v.rest(200, "GET /v1/why", "")
	v.rest(200, "GET /v1/policies/gold/decisions", "")
	v.message(acquire+`"ref":"call","wait":"1h","call":"f3k9x2","attempt":2}`, "waiting")
	v.message(`{"type":"cancel","ref":"cancel call","of":"call","call":"f3k9x2"}`, "cancelled")

	v.message(`{"type":"cancel","ref":"cancel","of":"waiter"}`, "cancelled")
	v.message(`{"type":"ping","ref":"ping"}`, "pong")
	v.seen["break"] = v.expect(200, "DELETE "+db+"/leases/"+held.text("id"), "")
	v.message("", "lost")
	v.rest(200, "POST "+db+"/release", "keep=1&lease="+lease.text("lease"))
	v.message(`{"type":"attach","ref":"attach","semaphore":"db","lease":"`+lease.text("lease")+`"}`, "granted")
	v.message(`{"type":"release","ref":"release","lease":"`+lease.text("lease")+`"}`, "released")
	v.rest(410, "POST "+db+"/renew", "lease="+lease.text("lease"))
}

func (v *visitor) useBudgetsAndTrials() {
	populateLimits(v.server, v.seen)
	const llm = semaphores + "llm-held"
	v.rest(423, "POST "+llm+"/acquire", "wait=0&cost.tokens=99")
	v.rest(422, "POST "+llm+"/acquire", "cost.tokens=101")
	for _, path := range []string{"/v1/templates", "/v1/upgrade", llm, llm + "/leases", llm + "/history"} {
		v.rest(200, "GET "+path, "")
	}
	v.seen["revoke"] = v.expect(200, "POST "+llm+"/leases/"+v.seen["charged"].text("id")+"/revoke", "")

	populateQuotas(v.server, v.seen)
	const metered = semaphores + "metered"
	v.rest(429, "POST "+metered+"/consume", "cost.tokens=99&attr.tenant=acme")
	v.message(`{"type":"consume","ref":"consume","semaphore":"metered","cost":{"tokens":1}}`, "consumed")
	v.rest(200, "GET "+metered, "")
	v.rest(200, "POST "+metered+"/refill", "")

	populatePauses(v.server, v.seen)
	v.rest(200, "GET /v1/semaphores?brief=true", "")

	populateObserving(v.server, v.seen)
	v.message(exclusiveAcquire("first"), "granted")
	v.message(exclusiveAcquire("second"), "refused")
	for _, path := range []string{
		semaphores + "observed", semaphores + "observed/leases", "/v1/templates/trial-*", "/v1/overview?trouble=5",
	} {
		v.rest(200, "GET "+path, "")
	}
}

func (v *visitor) useOperatorsCalls() {
	v.rest(200, "GET "+semaphores+"metered/balances?share=acme", "")

	v.expect(201, "PUT /v1/templates/paid%2F*", `{"budgets":{"calls":{"rate":"100/8760h"}}}`)
	v.expect(200, "POST "+semaphores+"paid%2Facme/consume", "cost.calls=75")
	v.rest(200, "GET /v1/templates/paid%2F*/balances", "")
	v.rest(200, "GET /v1/overview?include_waiting=true", "")

	v.rest(200, "GET /v1/policies/gold/decisions?denials=true", "")

	populateTopUps(v.server, v.seen)
	v.rest(200, "GET "+semaphores+"topped-up", "")
	v.rest(404, "POST "+semaphores+"topped-up/waiters/0000000000000000/promote", "")

	populateKeyAndFreeze(v.server, v.seen)
	v.rest(200, "POST /v1/templates/frozen-*/resume-all", "")

	populateList(v.server, v.seen)
	v.expect(201, "PUT "+semaphores+"polled", `{"limit":1,"paused":true}`)
	v.rest(423, "POST "+semaphores+"polled/acquire", "wait=0&key=poller&stay=1m&ttl=1h")

	populateNamedRate(v.server, v.seen)
	v.rest(200, "GET "+semaphores+"named-rate", "")

	populateUndeclared(v.server, v.seen)
	v.rest(200, "GET "+semaphores+"undeclared", "")
}

func (v *visitor) useWhatRequestsName() {
	populateRateList(v.server, v.seen)
	v.rest(200, "GET "+semaphores+"rate-list", "")
	const consume = `{"type":"consume","semaphore":"rate-list","rate":"` + rateList + `",`
	v.message(consume+`"ref":"peek","peek":true}`, "consumed")
	v.message(consume+`"ref":"refill","refill":true}`, "consumed")

	populateAdditions(v.server, v.seen)
	v.rest(200, "GET "+semaphores+"added-limit", "")
	v.rest(200, "GET "+semaphores+"added-rate", "")

	populatePerUser(v.server, v.seen)
	populatePlainBackoff(v.server, v.seen)
	v.rest(423, "POST "+semaphores+"backed-off/acquire", "wait=0")
}

func (v *visitor) usePoolsAndPeeks() {
	populateAny(v.server, v.seen)
	v.message(`{"type":"acquire","ref":"any","permits":{"key-a":1,"key-b":1},"any":true,"wait":"0"}`, "refused")

	populateLateLimit(v.server, v.seen)
	v.rest(200, lateLimit, "rate=100/366d")
	v.rest(200, "GET "+semaphores+"late-limit", "")
	v.rest(200, "GET "+semaphores+"late-limit/leases", "")
	v.rest(429, "POST "+semaphores+"late-limit/consume", "rate=100/366d&peek=true&cost.requests=99")

	populateUndeclaredPause(v.server, v.seen)
	populateRollback(v.server, v.seen)
	v.rest(200, "GET /v1/policies/rolled-back", "")
	v.expect(200, "POST "+semaphores+"metered/consume", "cost.tokens=5&attr.tenant=acme")
	v.rest(200, "GET "+semaphores+"metered/balances?search=ACM", "")
}

func (v *visitor) useLimitersAndQuotaBackoffs() {
	populateWeightZero(v.server, v.seen)
	v.rest(200, "GET "+semaphores+"chat%2Fanna/leases", "")
	release := `{"type":"release","lease":"` + v.seen["later admission"].text("lease") + `",`
	v.message(release+`"ref":"hang-up","used_follows":true}`, "released")
	v.message(release+`"ref":"late settle","used":{"requests":99}}`, "released")
	v.message(`{"type":"consume","ref":"reset","semaphore":"chat/anna","rate":"2000/366d","refill":true,`+
		`"limiter":{"new_plan":true}}`, "consumed")

	v.expect(201, "PUT "+semaphores+"exhausted", `{"limit":1,"backoff_max":"24h"}`)
	lease := v.expect(200, "POST "+semaphores+"exhausted/acquire", "").text("lease")
	v.message(`{"type":"release","ref":"quota","lease":"`+lease+`","quota_backoff":"24h"}`, "released")
	v.rest(423, "POST "+semaphores+"exhausted/acquire", "wait=0")

	v.expect(200, "PATCH "+semaphores+"key-a", `{"paused":true}`)
	v.message(`{"type":"acquire","ref":"pool","permits":{"key-a":1,"key-b":1},"any":true,"wait":"1h"}`, "waiting")
	v.rest(200, "GET "+semaphores+"key-a", "")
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

// removedFile lists what the last release answered and this one does not.
const removedFile = "testdata/removed.txt"

// isRemoved reports whether removedFile lists a field or a command.
func isRemoved(name string) bool {
	for line := range strings.Lines(readFile(removedFile)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' && regexp.MustCompile(line).MatchString(name) {
			return true
		}
	}
	return false
}

func TestAnswersMessagesAndMetricsHaveAllThatTheLastReleaseHad(t *testing.T) {
	t.Parallel()
	was := tour(start(t, released.Last.NeedProgram(t), "--data=:memory:")).shape()
	is := tour(start(t, current, "--data=:memory:")).shape()

	unchanged := func(field string) bool { return was[field] == is[field] }
	changed := slices.DeleteFunc(slices.Sorted(maps.Keys(was)), unchanged)
	for _, field := range slices.DeleteFunc(changed, isRemoved) {
		t.Errorf("%s was %s, is %q, and %s does not list it", field, was[field], is[field], removedFile)
	}
}

var (
	helpFlag    = regexp.MustCompile(`(?m)^ +(?:(-\w), )?(--[a-z0-9-]+)( \w+)?`)
	helpCommand = regexp.MustCompile(`(?m)^  ([a-z]+) +[A-Z0-9]`)
)

// The test walks through the help texts of the last release. It gives each of today's commands all flags that the
// command had, with sample values. --help makes the command parse them and do nothing.
func TestEveryCommandAndFlagOfTheLastReleaseIsAccepted(t *testing.T) {
	t.Parallel()
	samples := map[string]string{ // by type, or by flag
		"": "true", " duration": "1s", " int": "1", " time": "1h", " BUDGET": "a=1", " SHARE": "a=1", " TENANT": "a=1",
		"--budget": "a=1/1s", "--rate": "1/1s", "--time": "2026-01-01T00:00:00Z",
		"--quota": "b=1/day", "--share-budget": "*:a=1/1s", "--share-quota": "*:b=1/day",
	}
	program := released.Last.NeedProgram(t)
	// The help shows a command that is now an alias under its main name.
	mainNames := map[string]string{"permitd line": "permitd queue"}
	commands := [][]string{nil}
	for i := 0; i < len(commands); i++ {
		path := strings.Join(append([]string{"permitd"}, commands[i]...), " ")
		if isRemoved(path) {
			continue
		}
		args := append(slices.Clone(commands[i]), "--help")
		help := run(t, 0, program, args...)
		for _, m := range helpCommand.FindAllStringSubmatch(help, -1) {
			if !slices.Contains([]string{"permitd", "help", "completion"}, m[1]) {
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
		usage := "  " + cmp.Or(mainNames[path], path)
		if code != 0 || !strings.Contains(out.String(), usage) {
			t.Errorf("%q: exit code %d, want 0 and%s in\n%s", args, code, usage, &out)
		}
	}
	if len(commands) < 10 {
		t.Errorf("found only the commands %q, want at least 10", commands)
	}
}

func TestTheLastReleasesPolicyModulesDecideAsBefore(t *testing.T) {
	t.Parallel()
	source := released.Last.NeedSource(t)
	for _, language := range []string{"c", "rust", "assemblyscript"} {
		module := filepath.Join(source, "policies/guests", language, "gold.wasm")
		flatten(run(t, 0, current, "policy", "eval", module, "--permits=3", "--json")).has(t, "weight=6", "ttl_ms=5000")
	}
}

// A dry run with a read token runs the server's built-in modules in the command, so they must not change.
func TestTheBuiltinModulesAreThoseOfTheLastRelease(t *testing.T) {
	t.Parallel()
	last := released.Last.NeedProgram(t)
	for _, name := range []string{"builtin:hours", "builtin:shares", "builtin:size", "builtin:weights"} {
		out := run(t, 0, last, "policy", "check", name, "--json")
		if want := fmt.Sprintf("%x", sha256.Sum256(policies.BuiltinModule(name))); !strings.Contains(out, want) {
			t.Errorf("%s: the last release has %s, want the SHA-256 %s", name, out, want)
		}
	}
}
