package server

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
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
			t.Errorf("%+v: got %v, want it to be decoded", test, err)
			continue
		}
		if got := fmt.Sprint(struct {
			permits    int
			wait       *duration
			holder     string
			priority   int
			attributes map[string]string
		}{q.Permits.count, nil, q.Holder, q.Priority, q.Attributes}); strings.Replace(got, "<nil>", q.Wait.String(), 1) != want {
			t.Errorf("%+v: got %s with the wait %v, want %s", test, got, q.Wait, want)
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
			t.Errorf("%+v: got %s for the field %q: %v; want bad_request for %q with %q", test, p.Kind, p.Field, err, test.field, test.says)
		}
	}
	var q pageQuery
	if err := decode(httptest.NewRecorder(), httptest.NewRequest("GET", "/?count=5&utm_source=mail", nil), &q); err != nil || q.Count != 5 {
		t.Errorf("got the count %v, %v; want 5, since a GET ignores what it does not know", q.Count, err)
	}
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
