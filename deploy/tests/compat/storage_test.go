package compat

// In this file, the populate functions have a released server store something. The verify functions then look for it on
// a server of this tree, which has opened the same store.
//
// start runs a server, and current is this tree's binary. s.expect sends a request, checks the status of the response,
// and returns its JSON as a document: a map from paths such as "items.0.id" to values. Its method has checks pairs of
// the form "path=value", where <nil> stands for an absent field.

import (
	"encoding/binary"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/redisnode/redistest"
)

const (
	semaphores        = "/v1/semaphores/"
	oldServersStopped = "--old-servers-stopped"
)

var oddName = url.PathEscape("ci/größe: 1, *")

// store is a directory, or three Redis nodes.
type store struct {
	dir     string
	nodes   []*redistest.Server
	clients []*redis.Client
}

func newStore(t *testing.T, kind string) *store {
	if kind == "file" {
		return &store{dir: t.TempDir()}
	}
	s := &store{}
	for range 3 {
		node := redistest.Start(t, "--appendonly", "yes")
		client := redis.NewClient(&redis.Options{Addr: node.Addr})
		t.Cleanup(func() { _ = client.Close() })
		s.nodes = append(s.nodes, node)
		s.clients = append(s.clients, client)
	}
	return s
}

func (s *store) addresses() (list []string) {
	for _, node := range s.nodes {
		list = append(list, node.Addr)
	}
	return list
}

// flags returns the flags of serve, with more for Redis.
func (s *store) flags(forRedis ...string) []string {
	if s.dir != "" {
		return []string{"--data", s.dir}
	}
	return append(forRedis, "--redis", strings.Join(s.addresses(), ","))
}

// eachStore runs a test with each kind of store, side by side.
func eachStore(t *testing.T, test func(t *testing.T, kind string)) {
	t.Parallel()
	for _, kind := range []string{"file", "redis"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, kind)
		})
	}
}

// answers is what a released server told its clients, by a name for each request.
type answers map[string]document

// populate stores one of everything that does not expire.
func populate(s *server, r released.Release) answers {
	const padding = 600 << 10 // a custom section, so that both formats store the module in several pieces
	sectionHeader := string(binary.AppendUvarint([]byte{0}, padding)) + "\x03pad"
	large := guest(r, "c/gold.wasm") + sectionHeader + strings.Repeat("x", padding-4)
	s.expect(201, "PUT /v1/policies/gold", guest(r, "rust/gold.wasm"))
	a := answers{"policy": s.expect(200, "PUT /v1/policies/gold", large)}
	shadow := `"shadow":{"name":"gold"}`
	if r.Format == 1 {
		shadow = `"policy":{"name":"gold","mode":"shadow"},"priority_step":"1m"`
	}
	for name, definition := range map[string]string{
		"db":      `{"limit":1}`,
		"deleted": `{"limit":1}`,
		"weighed": `{"limit":100,"policy":{"name":"gold","config":"x",
			"on_fault":"unavailable","timeout":"500ms","isolation":"fresh"}}`,
		"tried": `{"limit":3,"paused":true,` + shadow + `}`,
		oddName: `{"limit":9,"ttl":"45s","ttl_max":"2h","max_waiters":7,"description":"größer \"x\""}`,
	} {
		s.expect(201, "PUT "+semaphores+name, definition)
	}
	s.expect(204, "DELETE "+semaphores+"deleted", "")

	// db stays full. oddName keeps 3 permits in use, which is one more than its lowered limit.
	a["db"] = s.expect(200, "POST "+semaphores+"db/acquire", "ttl=0&holder=nightly")
	a["released"] = s.expect(200, "POST "+semaphores+oddName+"/acquire", "ttl=0&permits=2")
	a["partial"] = s.expect(200, "POST "+semaphores+oddName+"/acquire", "ttl=0&permits=5")
	s.expect(200, "POST "+semaphores+oddName+"/release", "lease="+a["released"].text("lease"))
	s.expect(200, "POST "+semaphores+oddName+"/release", "keep=3&lease="+a["partial"].text("lease"))
	a["definition"] = s.expect(200, "PATCH "+semaphores+oddName, `{"limit":2}`)

	if r.Format >= 3 {
		populateLimits(s, a)
	}
	if r.Format >= 5 {
		populatePauses(s, a)
	}
	if r.Format >= 6 {
		populateObserving(s, a)
	}
	if r == released.Last {
		populateOptionalFields(s, a)
	}
	if r.Format >= 4 {
		populateQuotas(s, a)
		s.expect(204, "POST /v1/secret/rotate", "") // the leases above keep their old secret
	}
	return a
}

// populateLimits stores what format 3 added.
func populateLimits(s *server, a answers) {
	a["template"] = s.expect(201, "PUT /v1/templates/llm-*", `{"slots":["a","b","c"],"disabled_slots":["a"],
		"budgets":{"tokens":{"rate":"100/8760h"}},
		"backoff_max":"24h","share_by":"tenant","share_max":1,"share_overrides":{"acme":2},
		"policy":{"name":"builtin:size","config":"bytes 1","timeout":"500ms"}}`)
	const request = "ttl=0&cost.tokens=60&attr.tenant=acme"
	a["charged"] = s.expect(200, "POST "+semaphores+"llm-held/acquire", request+"&key=k")
	ended := s.expect(200, "POST "+semaphores+"llm-idle/acquire", request)
	s.expect(200, "POST /v1/release", "used.tokens=130&backoff=24h&lease="+ended.text("lease"))
}

func verifyLimits(s *server, a answers) {
	template := s.expect(200, "GET /v1/templates/llm-*", "")
	for path, want := range a["template"] {
		template.has(s.t, fmt.Sprint(path, "=", want))
	}
	s.expect(423, "POST "+semaphores+"llm-idle/acquire", "wait=0&cost.tokens=0").has(s.t, "cause=backoff")
	s.expect(200, "GET "+semaphores+"llm-idle", "").has(s.t, "status.balances.tokens=-30", "status.template=llm-*")
	s.expect(200, "POST "+semaphores+"llm-held/acquire", "ttl=0&cost.tokens=60&attr.tenant=acme&key=k").
		has(s.t, "id="+a["charged"].text("id"), "permits.0.slot_names.0=b")
	s.expect(200, "GET "+semaphores+"llm-held", "").
		has(s.t, "status.balances.tokens=40", "status.shares.0.name=acme", "status.shares.0.permits=1")
	s.expect(200, "POST /v1/release", "used.tokens=10&lease="+a["charged"].text("lease"))
	s.expect(200, "GET "+semaphores+"llm-held", "").has(s.t, "status.balances.tokens=90")
}

// populateQuotas stores what format 4 added.
func populateQuotas(s *server, a answers) {
	a["quotas"] = s.expect(201, "PUT "+semaphores+"metered", `{"limit":5,"share_by":"tenant",
		"budgets":{"monthly":{"quota":1000,"per":"month","zone":"Asia/Tokyo","counts":"tokens"}},
		"share_budgets":{"*":{"tokens":{"rate":"100/8760h","debt_max":500}}}}`)
	a["consumed"] = s.expect(200, "POST "+semaphores+"metered/consume", "cost.tokens=70&attr.tenant=acme")
	a["indebted"] = s.expect(200, "POST "+semaphores+"metered/acquire", "ttl=0&cost.tokens=10&attr.tenant=beta")
	s.expect(200, "PATCH "+semaphores+"llm-paused", `{"paused":true}`)
}

// verifyQuotas does not look at what remains of the quota, since a fixture outlives its month.
func verifyQuotas(s *server, a answers) {
	got := s.expect(200, "GET "+semaphores+"metered", "")
	for path, want := range a["quotas"] {
		if strings.HasPrefix(path, "definition.") {
			got.has(s.t, fmt.Sprint(path, "=", want))
		}
	}
	s.expect(429, "POST "+semaphores+"metered/consume", "cost.tokens=31&attr.tenant=acme")
	s.expect(200, "POST "+semaphores+"metered/consume", "cost.tokens=30&attr.tenant=acme")
	s.expect(200, "POST /v1/release", "used.tokens=700&lease="+a["indebted"].text("lease"))
	s.expect(429, "POST "+semaphores+"metered/consume", "cost.tokens=0&attr.tenant=beta")
	s.expect(200, "GET "+semaphores+"llm-paused", "").has(s.t, "definition.paused=true", "status.template=llm-*")
}

// populatePauses stores what format 5 added: who paused and why, the revisions of deleted definitions, and a name that
// refers to its template.
func populatePauses(s *server, a answers) {
	a["paused"] = s.expect(201, "PUT "+semaphores+"repaired", `{"limit":1,"paused":true,"pause_reason":"a new disk"}`)
	s.expect(201, "PUT /v1/templates/jobs-*", `{"limit":2}`)
	a["follower"] = s.expect(200, "POST "+semaphores+"jobs-a/acquire", "ttl=0")
	a["paused template"] = s.expect(200, "PATCH /v1/templates/jobs-*", `{"paused":true,"pause_reason":"a freeze"}`)
	s.expect(201, "PUT "+semaphores+"recreated", "limit=1")
	a["deleted"] = s.expect(200, "PATCH "+semaphores+"recreated", "limit=2")
	s.expect(204, "DELETE "+semaphores+"recreated", "")
}

func verifyPauses(s *server, a answers) {
	s.expect(200, "GET "+semaphores+"repaired", "").has(s.t,
		"status.pause.reason=a new disk", "status.pause.by=anonymous",
		"status.pause.at="+a["paused"].text("status.pause.at"))
	s.expect(200, "GET /v1/templates/jobs-*", "").
		has(s.t, "pause.reason=a freeze", "pause.at="+a["paused template"].text("pause.at"))
	s.expect(200, "GET "+semaphores+"jobs-a", "").
		has(s.t, "definition.limit=2", "definition.paused=true", "status.template=jobs-*", "status.in_use=1")
	s.expect(200, "POST /v1/release", "lease="+a["follower"].text("lease"))
	if rev := s.expect(201, "PUT "+semaphores+"recreated", "limit=1").number("rev"); rev <= a["deleted"].number("rev") {
		s.t.Errorf("the revision %v was used before", rev)
	}
}

// exclusiveAcquire is the message with which a call asks for a lease that no other call may take over.
func exclusiveAcquire(call string) string {
	return fmt.Sprintf(`{"type":"acquire","ref":%[1]q,"semaphore":"job","limit":1,"ttl":"1h","key":"job",`+
		`"exclusive_key":true,"call":%[1]q,"attempt":1}`, call)
}

// populateObserving stores what format 6 added: limits that only observe, and a lease beyond such a limit.
func populateObserving(s *server, a answers) {
	s.expect(201, "PUT /v1/templates/trial-*", `{"limit":1,"observe_only":true}`)
	s.expect(201, "PUT "+semaphores+"observed", `{"limit":1,"observe_only":true}`)
	s.expect(200, "POST "+semaphores+"observed/acquire", "ttl=0")
	a["over limit"] = s.expect(200, "POST "+semaphores+"observed/acquire", "ttl=0&key=over")
}

func verifyObserving(s *server, a answers) {
	s.expect(200, "POST "+semaphores+"trial-a/acquire", "wait=0&permits=2").has(s.t, "over_limit=true")
	s.expect(200, "GET "+semaphores+"observed", "").has(s.t, "definition.observe_only=true", "status.in_use=2")
	s.expect(200, "POST "+semaphores+"observed/acquire", "ttl=0&key=over").
		has(s.t, "id="+a["over limit"].text("id"), "over_limit=true")
}

// populateOptionalFields stores what format 6 has gained since its fixture was written.
func populateOptionalFields(s *server, a answers) {
	populateTopUps(s, a)
	populateKeyAndFreeze(s, a)
	populateList(s, a)
	populateNamedRate(s, a)
	populateUndeclared(s, a)
	populateRateList(s, a)
	populateAdditions(s, a)
	populatePerUser(s, a)
	populatePlainBackoff(s, a)
	populateLateLimit(s, a)
	populateUndeclaredPause(s, a)
	populateAny(s, a)
	populateRollback(s, a)
	populateWeightZero(s, a)
}

func verifyOptionalFields(s *server, a answers) {
	verifyOptionalFieldsOf024(s)
	verifyWeightZero(s, a)
}

// verifyOptionalFieldsOf024 checks the optional fields that the fixture of release 0.24 has too.
func verifyOptionalFieldsOf024(s *server) {
	verifyOptionalFieldsOf023(s)
	verifyLateLimit(s)
	verifyUndeclaredPause(s)
	verifyAny(s)
	verifyRollback(s)
}

// verifyOptionalFieldsOf023 checks the optional fields that the fixture of release 0.23 has too.
func verifyOptionalFieldsOf023(s *server) {
	verifyOptionalFieldsOf022(s)
	verifyRateList(s)
	verifyAdditions(s)
	verifyPerUser(s)
	verifyPlainBackoff(s)
}

// verifyOptionalFieldsOf022 checks the optional fields that the fixture of release 0.22 has too.
func verifyOptionalFieldsOf022(s *server) {
	verifyTopUps(s)
	verifyKeyAndFreeze(s)
	verifyList(s)
	verifyNamedRate(s)
	verifyUndeclared(s)
}

// populateTopUps stores a rate and a quota that were topped up.
func populateTopUps(s *server, a answers) {
	const name = semaphores + "topped-up"
	s.expect(201, "PUT "+name, `{"budgets":{"tokens":{"rate":"100/8760h"},"monthly":{"quota":1000,"per":"month"}}}`)
	s.expect(200, "POST "+name+"/consume", "cost.tokens=70")
	a["rate topped up"] = s.expect(200, "POST "+name+"/topup", "budget=tokens&amount=20")
	a["quota topped up"] = s.expect(200, "POST "+name+"/topup", "budget=monthly&amount=500")
}

// verifyTopUps does not look at the quota, since its top-up ends with the month.
func verifyTopUps(s *server) {
	s.expect(200, "GET "+semaphores+"topped-up", "").has(s.t, "status.balances.tokens=50")
}

const keyedTopUp = "budget=tokens&amount=20&key=invoice-1&reason=paid"

// populateKeyAndFreeze stores the key of a top-up, and a freeze.
func populateKeyAndFreeze(s *server, a answers) {
	const name = semaphores + "frozen-api"
	s.expect(201, "PUT /v1/templates/frozen-*", `{"limit":1}`)
	s.expect(201, "PUT "+name, `{"budgets":{"tokens":{"rate":"100/8760h"}}}`)
	s.expect(200, "POST "+name+"/consume", "cost.tokens=70")
	a["top-up with a key"] = s.expect(200, "POST "+name+"/topup", keyedTopUp)
	a["freeze"] = s.expect(200, "POST /v1/templates/frozen-*/pause-all", "reason=freeze")
}

func verifyKeyAndFreeze(s *server) {
	const name = semaphores + "frozen-api"
	s.expect(200, "GET "+name, "").has(s.t, "definition.paused=true", "status.balances.tokens=50")
	s.expect(200, "POST "+name+"/topup", keyedTopUp).has(s.t, "added=0", "repeated=true")
}

// populateList stores a list of policies, and opening hours in a time zone.
func populateList(s *server, a answers) {
	a["list of policies"] = s.expect(201, "PUT "+semaphores+"listed", `{"limit":100,"policy":[
		{"name":"builtin:hours","config":"zone Europe/Paris\nopen Mon-Sun 00:00-24:00"},
		{"name":"builtin:size","config":"bytes 1000"},
		{"name":"builtin:weights","config":"attribute tier\nfree 3"}]}`)
}

func verifyList(s *server) {
	s.expect(200, "POST "+semaphores+"listed/acquire", `{"attributes":{"bytes":"2500","tier":"free"}}`).
		has(s.t, "permits.0.weight=9")
}

// populateNamedRate stores a rate that a request has named, without a declaration.
func populateNamedRate(s *server, a answers) {
	a["named rate"] = s.expect(200, "POST "+semaphores+"named-rate/consume", "rate=3/366d&limit=4&cost.requests=2")
}

func verifyNamedRate(s *server) {
	const name = semaphores + "named-rate"
	s.expect(200, "GET "+name, "").has(s.t, "declared=false", "definition.limit=4", "status.balances.requests=1")
	s.expect(200, "POST "+name+"/consume", "").has(s.t, "budgets.requests.quota=3", "budgets.requests.remaining=0")
	s.expect(429, "POST "+name+"/consume", "rate=2/366d&limit=4").has(s.t, "budgets.requests.quota=2")
}

// populateUndeclared stores a name that was handed back to its callers while it had a holder.
func populateUndeclared(s *server, a answers) {
	const name = semaphores + "undeclared"
	s.expect(201, "PUT "+name, "limit=1")
	s.expect(200, "POST "+name+"/acquire", "ttl=0")
	a["undeclared"] = s.expect(200, "POST "+name+"/undeclare", "")
}

// verifyUndeclared checks that the name still has its holder, and that no caller owns it. If a caller did, a request
// with another limit would get limit_mismatch.
func verifyUndeclared(s *server) {
	const name = semaphores + "undeclared"
	s.expect(200, "GET "+name, "").has(s.t, "declared=false", "definition.limit=1")
	s.expect(423, "POST "+name+"/acquire", "limit=2&wait=0").has(s.t, "limit=1", "in_use=1")
}

const rateList = "100/300d;3/366d"

// populateRateList stores a list of rates that a request has named. Only its longer rate is nearly spent.
func populateRateList(s *server, a answers) {
	a["list of rates"] = s.expect(200, "POST "+semaphores+"rate-list/consume",
		`{"rate":"`+rateList+`","cost":{"requests":2}}`)
}

func verifyRateList(s *server) {
	const consume = "POST " + semaphores + "rate-list/consume"
	s.expect(200, consume, `{"rate":"`+rateList+`"}`)
	s.expect(429, consume, `{"rate":"`+rateList+`"}`)
}

// populateAdditions stores a limit and a rate that requests have added to definitions which lack them. The first holder
// of added-limit names no limit, so its permit does not count against the added one.
func populateAdditions(s *server, a answers) {
	s.expect(201, "PUT "+semaphores+"added-limit", `{"budgets":{"tokens":{"rate":"100/8760h"}}}`)
	s.expect(200, "POST "+semaphores+"added-limit/acquire", "ttl=0")
	a["added limit"] = s.expect(200, "POST "+semaphores+"added-limit/acquire", "ttl=0&limit=2")
	s.expect(201, "PUT "+semaphores+"added-rate", "limit=5")
	a["added rate"] = s.expect(200, "POST "+semaphores+"added-rate/consume", "rate=3/366d&cost.requests=2")
}

func verifyAdditions(s *server) {
	s.expect(200, "GET "+semaphores+"added-limit", "").has(s.t, "declared=true", "status.named.limit=2")
	s.expect(200, "POST "+semaphores+"added-limit/acquire", "limit=2&wait=0")
	s.expect(423, "POST "+semaphores+"added-limit/acquire", "limit=2&wait=0")
	s.expect(200, "GET "+semaphores+"added-rate", "").has(s.t, "declared=true", "status.named.rate=3/8784h")
	s.expect(200, "POST "+semaphores+"added-rate/consume", "rate=3/366d").has(s.t, "budgets.requests.remaining=0")
}

// populatePerUser stores a name that ends in a user's ID, with a lease that survives the connection.
func populatePerUser(s *server, a answers) {
	a["per user"] = s.dial().exchange(
		`{"type":"acquire","ref":"1","semaphore":"search/anna","limit":1,"ttl":"1h","per_user":true}`, "granted")
}

// verifyPerUser checks that the user's ID still stays out of the metrics.
func verifyPerUser(s *server) {
	s.expect(200, "GET "+semaphores+"search%2Fanna", "").has(s.t, "definition.limit=1", "status.in_use=1")
	if _, metrics := s.request("GET /metrics", ""); strings.Contains(metrics, "search/anna") {
		s.t.Error("the metrics have the label search/anna, want no user's ID")
	}
}

// populatePlainBackoff stores the backoff of a semaphore without a budget, and a semaphore that takes no backoff.
func populatePlainBackoff(s *server, a answers) {
	for name, backoffMax := range map[string]string{"backed-off": "24h", "no-backoff": "0s"} {
		a[name] = s.expect(201, "PUT "+semaphores+name, `{"limit":1,"backoff_max":"`+backoffMax+`"}`)
	}
	held := s.expect(200, "POST "+semaphores+"backed-off/acquire", "")
	s.expect(200, "POST /v1/release", "backoff=24h&lease="+held.text("lease"))
}

func verifyPlainBackoff(s *server) {
	s.expect(423, "POST "+semaphores+"backed-off/acquire", "wait=0").has(s.t, "cause=backoff")
	held := s.expect(200, "POST "+semaphores+"no-backoff/acquire", "")
	s.expect(200, "POST /v1/release", "backoff=24h&lease="+held.text("lease"))
	s.expect(200, "POST "+semaphores+"no-backoff/acquire", "wait=0")
}

const lateLimit = "POST " + semaphores + "late-limit/acquire"

// populateLateLimit stores a limit of 1 that came to a name which a request had created with only a rate.
func populateLateLimit(s *server, a answers) {
	s.expect(200, "POST "+semaphores+"late-limit/consume", "rate=100/366d")
	a["late limit"] = s.expect(200, lateLimit, "rate=100/366d&limit=1&ttl=0")
}

// verifyLateLimit checks that the limit binds a request which names it, but none that names only the rate.
func verifyLateLimit(s *server) {
	s.expect(423, lateLimit, "rate=100/366d&limit=1&wait=0")
	s.expect(200, lateLimit, "rate=100/366d&wait=0")
}

// populateUndeclaredPause stores the pause of a name that a caller has created.
func populateUndeclaredPause(s *server, a answers) {
	const name = semaphores + "paused-lock"
	s.expect(200, "POST "+name+"/acquire", "limit=1&ttl=0")
	a["undeclared pause"] = s.expect(200, "PATCH "+name, `{"paused":true}`)
}

func verifyUndeclaredPause(s *server) {
	s.expect(200, "GET "+semaphores+"paused-lock", "").has(s.t, "declared=false", "definition.paused=true")
}

const acquireAny = `{"permits":{"key-a":1,"key-b":1},"any":true,"limit":1,"ttl":"0","key":"any"}`

// populateAny stores a lease of the second of two names, of which the request wanted any one.
func populateAny(s *server, a answers) {
	s.expect(200, "POST "+semaphores+"key-a/acquire", "limit=1&ttl=0")
	a["any"] = s.expect(200, "POST /v1/acquire", acquireAny)
}

func verifyAny(s *server) {
	s.expect(200, "POST /v1/acquire", acquireAny).has(s.t, "replayed=true", "permits.0.semaphore=key-b")
}

// populateRollback stores a policy with three versions, of which a binding was rolled back from the second.
func populateRollback(s *server, a answers) {
	const policy = "PUT /v1/policies/rolled-back"
	first := s.expect(201, policy, guest(released.Last, "c/gold.wasm")).text("versions.0.sha256")
	s.expect(200, policy, guest(released.Last, "rust/gold.wasm"))
	s.expect(201, "PUT "+semaphores+"pinned", `{"limit":1,"policy":{"name":"rolled-back"}}`)
	s.expect(200, "PATCH "+semaphores+"pinned", `{"policy":{"name":"rolled-back","version":"`+first+`"}}`)
	a["rolled back"] = s.expect(200, policy, guest(released.Last, "assemblyscript/gold.wasm"))
}

// verifyRollback checks that the server does not offer the faulty second version for a rollback.
func verifyRollback(s *server) {
	s.expect(200, "GET /v1/policies/rolled-back", "").has(s.t, "rollback_sha256=<nil>")
}

// populateWeightZero stores a limiter's two leases for one web request. The first has the only permit, and the second
// has the weight 0. Together they have paid 800.
func populateWeightZero(s *server, a answers) {
	const acquire = `{"type":"acquire","semaphore":"chat/anna","limit":1,"rate":"1000/366d","ttl":"1h","per_user":true,`
	c := s.dial()
	a["first admission"] = c.exchange(acquire+`"ref":"1","limiter":{}}`, "granted")
	within := fmt.Sprintf(`{"within":%q,"paid":{"requests":1}}`, a["first admission"].text("id"))
	a["later admission"] = c.exchange(acquire+`"ref":"2","cost":{"requests":800},"limiter":`+within+"}", "granted")
}

// verifyWeightZero checks that the second lease still takes no permit, and that its settle corrects its own 799.
func verifyWeightZero(s *server, a answers) {
	const name = "GET " + semaphores + "chat%2Fanna"
	s.expect(200, name, "").has(s.t, "status.leases=2", "status.in_use=1", "status.balances.requests=200")
	s.expect(200, "POST /v1/release", "used.requests=99&lease="+a["later admission"].text("lease"))
	s.expect(200, name, "").has(s.t, "status.leases=1", "status.in_use=1", "status.balances.requests=900")
}

// verify checks that a server has all that populate stored in a format, and that the holders can go on.
func verify(s *server, format int, a answers) {
	if format >= 3 {
		verifyLimits(s, a)
	}
	if format >= 4 {
		verifyQuotas(s, a)
	}
	if format >= 5 {
		verifyPauses(s, a)
	}
	if format >= 6 {
		verifyObserving(s, a)
	}
	verifyDefinitions(s, format, a)
	verifyPolicy(s, a)
	verifyLeases(s, a)
}

func verifyDefinitions(s *server, format int, a answers) {
	t := s.t
	got := s.expect(200, "GET "+semaphores+oddName, "")
	for path, want := range a["definition"] {
		// Only the response to a change has warnings, and the default priority step is not shown.
		stored := !strings.HasPrefix(path, "status.") && !strings.HasPrefix(path, "warnings.")
		if stored && path != "changed_at" && path != "definition.priority_step" {
			got.has(t, fmt.Sprint(path, "=", want))
		}
	}
	changed := func(d document) int64 { return must(time.Parse(time.RFC3339, d.text("changed_at"))).UnixMilli() }
	if changed(got) != changed(a["definition"]) {
		t.Errorf("changed_at is %v, want %v as before", got["changed_at"], a["definition"]["changed_at"])
	}
	got.has(t, "status.in_use=3", "status.over_committed=1", "status.leases=1")
	s.expect(404, "GET "+semaphores+"deleted", "")
	tried := s.expect(200, "GET "+semaphores+"tried", "")
	tried.has(t, "definition.shadow.name=gold", "definition.policy.name=<nil>", "definition.paused=true")
	if format == 1 {
		tried.has(t, "definition.priority_step=1m")
	}
	s.expect(200, "GET "+semaphores+"weighed", "").has(t,
		"definition.policy.config=x", "definition.policy.on_fault=unavailable",
		"definition.policy.timeout=500ms", "definition.policy.isolation=fresh")
}

// verifyPolicy checks that the active version still doubles a weight, and that the earlier one can be activated.
func verifyPolicy(s *server, a answers) {
	t := s.t
	s.expect(200, "GET /v1/policies/gold", "").
		has(t, "rev="+a["policy"].text("rev"), "versions.0.sha256="+a["policy"].text("versions.0.sha256"))
	s.expect(200, "POST "+semaphores+"weighed/acquire", "permits=3").has(t, "permits.0.weight=6")
	s.expect(200, "PUT /v1/policies/gold", fmt.Sprintf(`{"sha256":%q}`, a["policy"]["versions.1.sha256"]))
}

// verifyLeases checks that the leases are held, that only their own lease strings end them, and that fences grow.
func verifyLeases(s *server, a answers) {
	t := s.t
	s.expect(200, "GET "+semaphores+"db/leases", "").
		has(t, "items.0.id="+a["db"].text("id"), "items.0.holder=nightly", "items.0.ends_in_ms=<nil>")
	s.expect(423, "POST "+semaphores+"db/acquire", "wait=0")
	s.expect(404, "POST "+semaphores+"db/release", "lease="+a["db"].text("id")+"."+strings.Repeat("0", 26))
	s.expect(404, "POST "+semaphores+"db/release", "lease="+a["partial"].text("lease"))
	for name, lease := range map[string]document{"db": a["db"], oddName: a["partial"]} {
		renewed := s.expect(200, "POST "+semaphores+name+"/renew", "lease="+lease.text("lease"))
		s.expect(200, "POST "+semaphores+name+"/release", "lease="+lease.text("lease"))
		next := s.expect(200, "POST "+semaphores+name+"/acquire", "")
		if renewed.number("fence") < lease.number("fence") || next.number("fence") <= renewed.number("fence") {
			t.Errorf("%s: the fences are stored %v, renewed %v, next %v, want stored <= renewed < next",
				name, lease["fence"], renewed["fence"], next["fence"])
		}
	}
}

// Unlike a fixture, this store also has what expires: a lease with a TTL, a cooling permit and an exclusive key.
func TestWhatAKilledReleaseLeftOpensWhole(t *testing.T) {
	t.Parallel()
	for _, r := range released.All {
		t.Run(r.String(), func(t *testing.T) { openAfterKill(t, r) })
	}
}

func openAfterKill(t *testing.T, r released.Release) {
	eachStore(t, func(t *testing.T, kind string) {
		program := r.NeedProgram(t)
		data := newStore(t, kind)
		old := start(t, program, data.flags()...)
		a := populate(old, r)
		old.expect(201, "PUT "+semaphores+"rate", "limit=2&min_hold=1h")
		ended := old.expect(200, "POST "+semaphores+"rate/acquire", "")
		old.expect(200, "POST "+semaphores+"rate/release", "lease="+ended.text("lease"))
		timed := old.expect(200, "POST "+semaphores+"rate/acquire", "ttl=1h").text("lease")
		if r.Format >= 6 {
			old.dial().exchange(exclusiveAcquire("first"), "granted")
		}
		old.kill()

		// The first start does any migration, so the second needs no confirmation.
		start(t, current, data.flags(oldServersStopped)...).kill()
		s := start(t, current, data.flags()...)
		rate := s.expect(200, "GET "+semaphores+"rate", "")
		rate.has(t, "status.in_use=1", "status.cooling=1", "status.available=0", "status.resting_ms=<nil>")
		left := time.Duration(rate.number("status.next_end_ms")) * time.Millisecond
		if left > time.Hour || left < 30*time.Minute {
			t.Errorf("the lease of an hour ends in %v", left)
		}
		verify(s, r.Format, a)
		if r == released.Last {
			verifyOptionalFields(s, a)
		}

		c := s.dial()
		if r.Format >= 6 {
			c.exchange(exclusiveAcquire("second"), "refused").has(t, "kind=key_in_use")
		}
		c.exchange(`{"type":"attach","ref":"1","semaphore":"rate","lease":"`+timed+`"}`, "granted").
			has(t, "ttl_ms=3.6e+06")
		if r.Format == 1 { // Its lease strings are valid only together with the semaphore's name.
			s.expect(200, "POST "+semaphores+"rate/renew", "lease="+timed)
			s.expect(200, "POST "+semaphores+"rate/release", "lease="+timed)
		} else {
			c.exchange(`{"type":"renew","ref":"2","lease":"`+timed+`"}`, "renewed")
			c.exchange(`{"type":"release","ref":"3","lease":"`+timed+`"}`, "released")
		}
		s.kill()
		start(t, current, data.flags(oldServersStopped)...).expect(200, "GET "+semaphores+"rate", "").
			has(t, "status.in_use=0", "status.cooling=2")
	})
}
