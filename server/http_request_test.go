package server

import (
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

func TestParametersComeAsJSONAFormOrInTheQuery(t *testing.T) {
	t.Parallel()
	const want = "{2 5s anna -3 map[tier:gold]}"
	for _, test := range []struct{ query, body, contentType string }{
		{"", `{"permits":2,"wait":"5s","holder":"anna","priority":-3,"attributes":{"tier":"gold"}}`, "application/json"},
		{"", `{"permits":2,"wait":"5s","holder":"anna","priority":-3,"attributes":{"tier":"gold"}}`, "application/x-www-form-urlencoded"}, // curl -d
		{"", "\ufeff\r\n {\"permits\":2,\"wait\":\"5s\",\"holder\":\"anna\",\"priority\":-3,\"attributes\":{\"tier\":\"gold\"}}\n", "text/plain"},
		{"", "permits=2&wait=5s&holder=anna&priority=-3&attr.tier=gold", ""},
		{"permits=2&wait=5s&holder=anna&priority=-3&attr.tier=gold", "", ""},
		{"permits=2&wait=5s&attr.tier=gold", `{"holder":"anna","priority":-3}`, ""},
		{"permits=2&wait=5s&attr.tier=gold&priority=-3&holder=anna", `{}`, ""},
		{"permits=2&wait=5s", "priority=-3&attr.tier=gold&holder=%61nna", ""},
	} {
		r := httptest.NewRequest("POST", "/?"+test.query, strings.NewReader(test.body))
		r.Header.Set("Content-Type", test.contentType)
		var q acquireRequest
		if err := decode(httptest.NewRecorder(), r, &q); err != nil {
			t.Errorf("%+v: %v", test, err)
			continue
		}
		if got := fmt.Sprint(struct {
			permits    int
			wait       *duration
			holder     string
			priority   int
			attributes map[string]string
		}{q.Permits.count, nil, q.Holder, q.Priority, q.Attributes}); strings.Replace(got, "<nil>", q.Wait.String(), 1) != want {
			t.Errorf("%+v: %s", test, got)
		}
	}
}

func TestWhatIsUnknownOrWrongIsRefusedWithItsField(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ query, body, field, says string }{
		{"", `{"color":"red"}`, "color", `unknown field "color"`},
		{"", `{"Permits":1}`, "Permits", "unknown"},
		{"", "color=red", "color", "unknown"},
		{"wait=1s&wait=1s", "", "wait", "given twice"},
		{"wait=1s", "wait=1s", "wait", "given twice"},
		{"wait=1s", `{"wait":"1s"}`, "wait", "given twice"},
		{"", `{"attributes":{"a":"1","a":"2"}}`, "a", "given twice"},
		{"", `{"holder":7}`, "holder", "holder must be a string"},
		{"", `{"priority":"high"}`, "priority", "priority must be an integer"},
		{"", "priority=high", "priority", "priority must be an integer"},
		{"", "priority=1.5", "priority", "priority must be an integer"},
		{"", `{"attributes":{"a":1}}`, "attributes.a", "attributes.a must be a string"},
		{"", `{"attributes":[]}`, "attributes", "attributes must be an object"},
		{"", `{"wait":5}`, "wait", `such as "25s"`},
		{"", "wait=-5s", "wait", "not negative"},
		{"", "wait=soon", "wait", `such as "25s"`},
		{"", `{"wait":"5s"`, "", "invalid JSON"},
		{"", `{"wait":"5s"} {}`, "", "invalid JSON"},
		{"", "{\"holder\":\"\xff\"}", "", "UTF-8"},
		{"holder=%FF", "", "", "UTF-8"},
		{"holder=%zz", "", "", "query"},
		{"lease=secret", "", "lease", "not in the URL"},
	} {
		r := httptest.NewRequest("POST", "/?"+test.query, strings.NewReader(test.body))
		err := decode(httptest.NewRecorder(), r, &acquireRequest{})
		if p := new(Server).problemOf(err); p.Kind != kindBadRequest || p.Field != test.field || !strings.Contains(p.Detail, test.says) {
			t.Errorf("%+v: %+v", test, err)
		}
	}
	var q pageQuery
	if err := decode(httptest.NewRecorder(), httptest.NewRequest("GET", "/?count=5&utm_source=mail", nil), &q); err != nil || q.Count != 5 {
		t.Errorf("a GET ignores what it does not know: %+v %v", q, err)
	}
}

func TestADefinitionAsReadCanBePutBack(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.answers(201, "PUT", db, `{"limit":3,"ttl":"90s","ttl_max":"1h30m","min_hold":"250ms","hold_max":"12h","description":"x"}`)
	var before struct{ Definition definition }
	text := s.answers(200, "GET", db, "")
	read(t, text, &before)
	again := s.answers(200, "PUT", db, string(encode(before.Definition)))
	if !strings.Contains(again, `"rev":1,`) || !strings.Contains(again, `"ttl":"1m30s","ttl_max":"1h30m","max_waiters":100000,"min_hold":"250ms","hold_max":"12h"`) {
		t.Errorf("%s, then %s", text, again)
	}
}

func TestAPatchChangesWhatItNames(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.answers(404, "PATCH", db, "limit=1")
	s.answers(201, "PUT", db, `{"limit":3,"ttl":"1m","max_waiters":7,"description":"x"}`)
	for _, test := range []struct{ patch, says string }{
		{`{"limit":20}`, `"limit":20,"ttl":"1m"`},
		{`{"limit":"+5"}`, `"limit":25,`},
		{"limit=-5", `"limit":20,`},
		{"limit=+1", `"limit":21,`}, // a form has a space for the plus
		{`{"paused":true,"ttl":null}`, `"limit":21,"ttl":"30s","ttl_max":"1h","max_waiters":7,"min_hold":"0s","hold_max":"0s","expires_in":"0s","share_by":"","share_max":0,"paused":true`},
		{"paused=false&description=", `"paused":false,"description":""`},
	} {
		if text := s.answers(200, "PATCH", db, test.patch); !strings.Contains(text, test.says) {
			t.Errorf("%s: %s", test.patch, text)
		}
	}
	for _, patch := range []string{`{"limit":0}`, `{"limit":"-21"}`, `{"limit":"5"}`, `{"limit":1.5}`, `{"limits":5}`, `{"ttl":0}`, `{"ttl_max":"0s"}`, `{"paused":"yes"}`} {
		s.answers(400, "PATCH", db, patch)
	}
	for _, patch := range []string{`{"limit":1000001}`, `{"ttl":"2h"}`, `{"ttl_max":"1000h"}`} {
		if p := problemIn(t, s.answers(422, "PATCH", db, patch)); p.Kind != kindInvalidDefinition || p.Field == "" {
			t.Errorf("%s: %+v", patch, p)
		}
	}
}

func TestChangesDependOnTheRevisionTheyName(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for _, step := range []struct {
		status               int
		method, body, header string
	}{
		{412, "PUT", "limit=1", `If-Match: "1"`},
		{201, "PUT", "limit=1", "If-None-Match: *"},
		{201, "PUT", "limit=1", "If-None-Match: *"}, // repeated
		{412, "PUT", "limit=2", "If-None-Match: *"},
		{200, "PUT", "limit=2", `If-Match: "1"`},
		{200, "PUT", "limit=2", `If-Match: W/"1"`}, // repeated, and weakened by a proxy
		{412, "PUT", "limit=3", `If-Match: "1"`},
		{200, "PATCH", "limit=3", `If-Match: "2"`},
		{412, "PATCH", "limit=4", `If-Match: "2"`},
		{400, "PUT", "limit=4", "If-Match: x"},
		{412, "DELETE", "", `If-Match: "2"`},
		{204, "DELETE", "", `If-Match: "3"`},
		{404, "DELETE", "", ""},
	} {
		if w := s.ask(step.method, db, step.body, step.header); w.Code != step.status {
			t.Errorf("%+v: %d %s", step, w.Code, w.Body)
		}
	}
}

func TestListsComeInPages(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for i := range 7 {
		s.answers(201, "PUT", fmt.Sprintf("/v1/semaphores/job%d", i), "limit=9")
		s.take("job0", "holder=h"+fmt.Sprint(i%2))
	}
	for _, path := range []string{"/v1/semaphores?prefix=job", "/v1/leases?semaphore=job0", "/v1/semaphores/job0/leases?x=y"} {
		seen, after := 0, ""
		for {
			var page list[message]
			read(t, s.answers(200, "GET", path+"&count=3&after="+after, ""), &page)
			if seen += len(page.Items); page.Next == nil {
				break
			}
			after = *page.Next
		}
		if seen != 7 {
			t.Errorf("%s: %d", path, seen)
		}
	}
	var of list[leaseInfo]
	if read(t, s.answers(200, "GET", "/v1/leases?holder=h1", ""), &of); len(of.Items) != 3 || of.Items[0].Holder != "h1" || of.Items[0].Via != "http" {
		t.Errorf("%+v", of)
	}
	if read(t, s.answers(200, "GET", "/v1/leases?older_than=1h", ""), &of); len(of.Items) != 0 {
		t.Errorf("%+v", of)
	}
	s.answers(400, "GET", "/v1/semaphores?count=1001", "")
	s.answers(409, "DELETE", "/v1/semaphores/job0", "")
	s.answers(204, "DELETE", "/v1/semaphores/job0?break=true&reason=over", "")
}

func TestWhoWaitsIsListedInOrder(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.take("db", "limit=2&permits=2")
	for i, priority := range []int{0, 0, 5} {
		go s.ask("POST", db+"/acquire", fmt.Sprintf("wait=1m&holder=%d&priority=%d", i, priority))
		s.awaitWaiting(i + 1)
	}
	var line list[waiterInfo]
	read(t, s.answers(200, "GET", db+"/waiters", ""), &line)
	order := ""
	for _, w := range line.Items {
		order += fmt.Sprint(w.Ahead, w.Holder, w.Permits, " ")
	}
	if order != "0 2 map[db:1] 1 0 map[db:1] 2 1 map[db:1] " && order != "02map[db:1] 10map[db:1] 21map[db:1] " {
		t.Error(order)
	}
	s.answers(204, "DELETE", db+"?break=true", "")
}

func TestAWaiterIsListedWithTheWeightThatAPolicyGaveIt(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *Config) {
		c.Engine.Weigh = func(a engine.Acquire, _ []engine.Semaphore) (engine.Acquire, error) {
			a.Wants, a.Weighed = []engine.Want{{Semaphore: "db", Permits: 5, Weight: 1}}, true
			return a, nil
		}
	})
	d := engine.Definition{Limit: 5, Paused: true, Policy: engine.Binding{Name: "light"}}
	if _, _, err := s.engine.Put(t.Context(), "db", d, engine.Condition{}, ""); err != nil {
		t.Fatal(err)
	}
	go s.ask("POST", db+"/acquire", "permits=5&wait=1m")
	s.awaitWaiting(1)
	if text := s.answers(200, "GET", db+"/waiters", ""); !strings.Contains(text, `"permits":{"db":1}`) {
		t.Error(text)
	}
	s.answers(204, "DELETE", db+"?break=true", "")
}

func TestAnUploadMayTakeAsLongAsBytesKeepComing(t *testing.T) {
	t.Parallel()
	s := serve(t)
	conn := s.dial("POST /v1/semaphores/db/acquire HTTP/1.1\r\nHost: localhost\r\nAccept: text/plain\r\nContent-Length: 7\r\n\r\n")
	for _, c := range "limit=1" {
		time.Sleep(20 * time.Millisecond)
		if _, err := fmt.Fprint(conn, string(c)); err != nil {
			t.Fatal(err)
		}
	}
	if lease := final(t, conn); lease == "" {
		t.Error("no lease")
	}
}

func TestEveryKindOfErrorIsDocumented(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../web/docs/api.md")
	if err != nil {
		t.Fatal(err)
	}
	for kind, status := range statuses {
		_, row, _ := strings.Cut(string(page), fmt.Sprintf("\n| %d |", status))
		if row, _, _ = strings.Cut(row, "\n"); kind != fleetlockFull && !strings.Contains(row, "`"+kind+"`") {
			t.Errorf("%d %s is not in web/docs/api.md", status, kind)
		}
	}
}
