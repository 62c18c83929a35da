package server

import (
	"encoding/json"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/openapi"
	"github.com/permitd/permitd/policies"
	. "github.com/permitd/permitd/policies/wasm/wasmtest"
)

// A text that begins with foreign- belongs to semaphores outside of team/*. One that begins with private- needs the
// scope operate.
var markers = regexp.MustCompile(`(foreign|private)-[a-z]+`)

// leakingPolicy is a policy that quotes the attribute note in its reason and its log. It doubles the weight, and panics
// on 3 permits.
func leakingPolicy() string {
	return policyModule(func(m *Builder) []byte {
		attribute := m.Import("permitd_v1", "attr_get", Int32+Int32+Int32+Int32, Int32)
		setReason := m.Import("permitd_v1", "set_reason", Int32+Int32, "")
		log := m.Import("permitd_v1", "log", Int32+Int32+Int32, "")
		m.Data(0, "note")
		m.Data(100, "panic: private-panic")
		m.Data(200, "private-log ")
		m.Data(300, "private-reason ")
		note := func(at int64) []byte {
			return Cat(Const32(0), Const32(4), Const32(at), Const32(40), Call(attribute), Drop)
		}
		return Cat(note(212), note(315), Const32(1), Const32(200), Const32(52), Call(log), Const32(300), Const32(55), Call(setReason),
			ifRequested(3, Const32(3), Const32(100), Const32(20), Call(log), Unreachable), Local(0), Const64(2), Mul64)
	})
}

// markedScene gives the semaphores of team/* and foreign ones all that can be read, and requests that span both.
func markedScene(s *replica) {
	s.expectStatus(201, "PUT", "/v1/policies/tattler", leakingPolicy(), ops)
	w := s.open(ops)
	for side, names := range map[string][3]string{
		"team":    {"team/db", "team/tenants", "team/jobs-*"},
		"foreign": {"foreign-db", "foreign-tenants", "foreign-jobs-*"},
	} {
		own := strings.NewReplacer("SIDE", side, "NOTE", map[string]string{"team": "private-note", "foreign": "foreign-note"}[side],
			"PLAIN", url.PathEscape(names[0]), "SHARED", url.PathEscape(names[1]), "PATTERN", url.PathEscape(names[2]),
			"JOB", url.PathEscape(strings.Replace(names[2], "*", "one", 1))).Replace
		do := func(status int, method, path, body string) string {
			return s.expectStatus(status, method, own("/v1/"+path), own(body), ops, asText)
		}
		const common = `"description":"SIDE-description","budgets":{"SIDE-budget":{"rate":"1000/1h"}},`
		const binding = `{"name":"tattler","config":"SIDE-config","timeout":"500ms"}`
		const request = `{"ttl":"1h","holder":"SIDE-holder","attributes":{"note":"NOTE","tenant":"SIDE-tenant"},"cost":{"SIDE-budget":5},"permits":`
		do(201, "PUT", "semaphores/PLAIN", `{`+common+`"limit":10,"policy":`+binding+`}`)
		do(201, "PUT", "semaphores/SHARED",
			`{`+common+`"slots":["SIDE-slot","b","c","d","e"],"share_by":"tenant","shadow":`+binding+`}`)
		do(201, "PUT", "templates/PATTERN", `{`+common+`"limit":10,"shadow":`+binding+`}`)
		const observing = `{` + common + `"limit":1,"share_by":"tenant","observe_only":true}`
		do(201, "PUT", "semaphores/PLAIN-observed", observing)
		do(201, "PUT", "templates/PLAIN-observed-*", observing)
		for _, name := range slices.Repeat([]string{"PLAIN-observed", "PLAIN-observed-one"}, 2) {
			do(200, "POST", "semaphores/"+name+"/acquire", request+"1}")
		}
		for _, name := range []string{"PLAIN", "SHARED", "JOB"} {
			id, _, _ := strings.Cut(do(200, "POST", "semaphores/"+name+"/acquire", request+"1}"), ".")
			do(200, "DELETE", "semaphores/"+name+"/leases/"+id+"?reason=SIDE-break", "")
			do(200, "POST", "semaphores/"+name+"/acquire", request+"1}")
		}
		do(500, "POST", "semaphores/PLAIN/acquire", request+"3}")
		do(200, "POST", "semaphores/SHARED/acquire", request+"3}")
		do(200, "POST", "semaphores/PLAIN/refill", "")
		do(200, "POST", "templates/PATTERN/refill", "")
		do(200, "PATCH", "semaphores/SHARED", "paused=true&pause_reason=SIDE-pause")
		w.send(own(`{"type":"acquire","ref":"SIDE","wait":"1h","semaphore":%q,`+request[1:]+"1}"), names[1])
		w.expect("waiting")
	}
	const both = `"holder":"both","ttl":"1h","permits":{"foreign-db":%d,"team/db":1},"cost":{"foreign-budget":7,"team-budget":7}}`
	s.expectStatus(200, "POST", "/v1/acquire", fmt.Sprintf("{"+both, 1), ops)
	w.send(`{"type":"acquire","ref":"both","wait":"1h",`+both, 4)
	w.expect("waiting")
	go func() { // reading answers the server's pings, without which it would drop the waiters on a slow machine
		for err := w.SetReadDeadline(time.Time{}); err == nil; {
			_, _, err = w.ReadMessage()
		}
	}()
	testenv.Await(s.t, "the shadows have answered", func() (string, bool) {
		log := s.doRequest("GET", "/v1/policies/tattler/decisions", "", ops).Body.String()
		return log, strings.Count(log, `"shadow":true`) == 12
	})
}

var queryParameters = sync.OnceValue(func() map[string]bool {
	var doc struct {
		Paths map[string]struct {
			Get struct{ Parameters []struct{ Name string } }
		}
	}
	if err := json.Unmarshal(openapi.Document, &doc); err != nil {
		panic(err)
	}
	known := map[string]bool{}
	for path, operations := range doc.Paths {
		for _, p := range operations.Get.Parameters {
			known[strings.NewReplacer("{", ":", "}", "").Replace(path)+"?"+p.Name] = true
		}
	}
	return known
})

// takes reports whether the API document gives a route the parameter of a query.
func takes(route, query string) bool {
	parameter, _, _ := strings.Cut(query, "=")
	return queryParameters()[route+"?"+parameter]
}

// readEverything returns the answers of all routes and topics by request, for each name of the scene. The names that a request has
// itself are taken out of its answer.
func (s *replica) readEverything(token string) map[string]string {
	answers := map[string]string{}
	names := []string{"team/db", "team/tenants", "team/jobs-*", "team/jobs-one", "foreign-db", "foreign-tenants", "foreign-jobs-*", "foreign-jobs-one", "tattler", "both"}
	for _, observed := range []string{"-observed", "-observed-*", "-observed-one"} {
		names = append(names, "team/db"+observed, "foreign-db"+observed)
	}
	for _, name := range names {
		queries := []string{"", "builtin=true", "differences=true", "faults=true"}
		for _, parameter := range []string{"semaphore", "q", "search", "prefix", "template", "holder"} {
			queries = append(queries, parameter+"="+url.QueryEscape(name))
		}
		for _, route := range s.echo.Routes() {
			if route.Method != "GET" || strings.HasSuffix(route.Path, ".json") { // these documents are compiled in
				continue
			}
			path := pathNames.ReplaceAllString(route.Path, url.PathEscape(name))
			for _, query := range queries {
				if _, asked := answers[path+"?"+query]; asked || query != "" && !takes(route.Path, query) {
					continue
				}
				w := s.doRequest("GET", path+"?"+query, "", token)
				answers[path+"?"+query] = strings.ReplaceAll(fmt.Sprint(w.Header(), w.Body), name, "")
			}
		}
	}
	topics := slices.Clone(listTopics)
	for _, name := range names {
		topics = append(topics, semaphoreTopicPrefix+name)
	}
	w := s.open(token) // its messages also have the layout of the first release
	for _, topic := range topics {
		w.send(`{"type":"watch","ref":%q,"topic":%[1]q}`, topic)
		var m message
		w.startWait()
		for m["ref"] != topic {
			m = w.next(topic)
		}
		answers["watch "+topic] = strings.ReplaceAll(fmt.Sprint(m), strings.TrimPrefix(topic, semaphoreTopicPrefix), "")
	}
	return answers
}

func TestNoRouteOrTopicShowsWhatIsHiddenFromAToken(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	s := serve(t, withPolicies(t), func(c *Config) { c.Tokens, _ = ReadTokens([]byte(opsEntry)) })
	markedScene(s)
	const private = "private-log private-note private-panic private-reason"
	const foreign = "foreign-break foreign-budget foreign-config foreign-db foreign-description foreign-holder foreign-jobs foreign-pause " +
		"foreign-slot foreign-tenant foreign-tenants"
	for rights, visible := range map[string]string{
		`{"scopes":["read","operate"]}`:                         foreign + " foreign-note " + private,
		`{"scopes":["read"]}`:                                   foreign,
		`{"scopes":["read","operate"],"semaphores":["team/*"]}`: private,
		`{"scopes":["read"],"semaphores":["team/*"]}`:           "",
	} {
		missing := strings.Fields(visible)
		for request, answer := range s.readEverything(s.signed(ops, rights)) {
			for _, marker := range slices.Compact(slices.Sorted(slices.Values(markers.FindAllString(answer, -1)))) {
				if !slices.Contains(strings.Fields(visible), marker) {
					t.Errorf("%s sees %s in %s", rights, marker, request)
				}
				missing = slices.DeleteFunc(missing, func(m string) bool { return m == marker })
			}
		}
		if len(missing) > 0 {
			t.Errorf("%s never sees %v", rights, missing)
		}
	}
	narrow := s.signed(ops, `{"scopes":["read","operate"],"semaphores":["team/*"]}`)
	assertContains(t, s.expectStatus(200, "GET", "/v1/semaphores/team%2Fdb/waiters", "", narrow),
		`"cost":{"team-budget":7}`)
	assertContains(t, s.expectStatus(200, "GET", "/v1/policies/tattler/decisions", "", narrow),
		`"cost":{"team-budget":7}`)
	var p policies.Policy
	mustUnmarshal(t, s.expectStatus(200, "GET", "/v1/policies/tattler", "", narrow), &p)
	if got := fmt.Sprint(p.Differs, len(p.Differences), len(p.Comparisons)); got != "map[fail:1 weight:5] 6 2" {
		t.Errorf("team/*: got %s, want the counts map[fail:1 weight:5], 6 differences and 2 comparisons", got)
	}
}

func TestATokenMadeByATokenKeepsItsRealm(t *testing.T) {
	t.Parallel()
	s, _ := serveTokens(t)
	s.expectStatus(201, "PUT", "/v1/semaphores/team%2Fx", "limit=9", ops)
	take := func(token string) string {
		return s.expectStatus(200, "POST", "/v1/semaphores/team%2Fx/acquire", "key=k&ttl=1h", token, asText)
	}
	anna := s.signed(team, "name=anna&scopes=lease,operate")
	own, others := take(anna), take(s.signed(ops, "name=anna"))
	if got := take(s.signed(anna, "")); got != own || got == others {
		t.Error("the token must share its keys with the token that made it, and not with the anna of another issuer")
	}
}
