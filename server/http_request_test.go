package server

import (
	"bufio"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/internal/auth"
)

// These tests cover how the server reads a request. decode fills a struct from the query and the body.

func TestParametersComeAsJSONAFormOrInTheQuery(t *testing.T) {
	t.Parallel()
	type decoded struct {
		Permits, Priority int
		Wait, Holder      string
		Attributes        map[string]string
	}
	want := decoded{Permits: 2, Wait: "5s", Holder: "anna", Priority: -3, Attributes: map[string]string{"tier": "gold"}}
	const object = `{"permits":2,"wait":"5s","holder":"anna","priority":-3,"attributes":{"tier":"gold"}}`
	for _, test := range []struct{ name, query, body, contentType string }{
		{name: "JSON", body: object, contentType: "application/json"},
		{name: "JSON from curl -d", body: object, contentType: "application/x-www-form-urlencoded"},
		{name: "JSON after a byte order mark", body: "\ufeff\r\n " + object + "\n", contentType: "text/plain"},
		{name: "form", body: "permits=2&wait=5s&holder=anna&priority=-3&attr.tier=gold"},
		{name: "query", query: "permits=2&wait=5s&holder=anna&priority=-3&attr.tier=gold"},
		{name: "query and JSON", query: "permits=2&wait=5s&attr.tier=gold", body: `{"holder":"anna","priority":-3}`},
		{name: "query and empty JSON", query: "permits=2&wait=5s&attr.tier=gold&priority=-3&holder=anna", body: `{}`},
		{name: "query and form", query: "permits=2&wait=5s", body: "priority=-3&attr.tier=gold&holder=%61nna"},
	} {
		r := httptest.NewRequest("POST", "/?"+test.query, strings.NewReader(test.body))
		r.Header.Set("Content-Type", test.contentType)
		var q acquireRequest
		if err := decode(httptest.NewRecorder(), r, &q); err != nil {
			t.Errorf("%s: got %v, want it to be decoded", test.name, err)
			continue
		}
		acquire, err := q.buildAcquire("db", auth.Everyone, engine.Holder{}, waitMax)
		testenv.NoError(t, err)
		got := decoded{
			Permits:    acquire.Wants[0].Permits,
			Wait:       q.Wait.String(),
			Holder:     q.Holder,
			Priority:   q.Priority,
			Attributes: q.Attributes,
		}
		assertEqual(t, test.name, got, want)
	}
}

func TestWhatIsUnknownOrWrongIsRefusedWithItsField(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ query, body, field, detail string }{
		{body: `{"color":"red"}`, field: "color", detail: `unknown field "color"`},
		{body: `{"Permits":1}`, field: "Permits", detail: "unknown"},
		{body: "color=red", field: "color", detail: "unknown"},
		{query: "wait=1s&wait=1s", field: "wait", detail: "given twice"},
		{query: "wait=1s", body: "wait=1s", field: "wait", detail: "given twice"},
		{query: "wait=1s", body: `{"wait":"1s"}`, field: "wait", detail: "given twice"},
		{body: `{"attributes":{"a":"1","a":"2"}}`, field: "a", detail: "given twice"},
		{body: `{"holder":7}`, field: "holder", detail: "holder must be a string"},
		{body: `{"priority":"high"}`, field: "priority", detail: "priority must be an integer"},
		{body: "priority=high", field: "priority", detail: "priority must be an integer"},
		{body: "priority=1.5", field: "priority", detail: "priority must be an integer"},
		{body: `{"attributes":{"a":1}}`, field: "attributes.a", detail: "attributes.a must be a string"},
		{body: `{"attributes":[]}`, field: "attributes", detail: "attributes must be an object"},
		{body: `{"wait":5}`, field: "wait", detail: `such as "25s"`},
		{body: "wait=-5s", field: "wait", detail: "not negative"},
		{body: "wait=soon", field: "wait", detail: `such as "25s"`},
		{body: `{"wait":"5s"`, detail: "invalid JSON"},
		{body: `{"wait":"5s"} {}`, detail: "invalid JSON"},
		{body: "{\"holder\":\"\xff\"}", detail: "UTF-8"},
		{query: "holder=%FF", detail: "UTF-8"},
		{query: "holder=%zz", detail: "query"},
		{query: "lease=secret", field: "lease", detail: "not in the URL"},
	} {
		r := httptest.NewRequest("POST", "/?"+test.query, strings.NewReader(test.body))
		err := decode(httptest.NewRecorder(), r, &acquireRequest{})
		p := new(Presenter).problemOf(err)
		if p.Kind != kindBadRequest || p.Field != test.field {
			t.Errorf("%+v: got %s for the field %q, want bad_request for %q", test, p.Kind, p.Field, test.field)
		}
		assertContains(t, p.Detail, test.detail)
	}

	var q pageQuery
	err := decode(httptest.NewRecorder(), httptest.NewRequest("GET", "/?count=5&utm_source=mail", nil), &q)
	if err != nil || q.Count != 5 {
		t.Errorf("got the count %v, %v; want 5, since a GET ignores what it does not know", q.Count, err)
	}
}

func TestAnUploadMayTakeAsLongAsBytesKeepComing(t *testing.T) {
	t.Parallel()
	const (
		body = "limit=1"
		head = "POST /v1/semaphores/db/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Length: 7\r\n\r\n"
	)
	for _, test := range []struct {
		name string
		// lastGap is the pause before the last byte. The pause before each other byte is 15 s.
		lastGap time.Duration
		want    int
	}{
		{"every gap is below the timeout", 15 * time.Second, http.StatusOK},
		{"one gap is above the timeout", 21 * time.Second, http.StatusBadRequest},
	} {
		t.Run(test.name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				conn, err := serveOnVirtualTime(t).dialContext(t.Context(), "tcp", "")
				if err != nil {
					t.Fatal(err)
				}
				var sender sync.WaitGroup
				defer sender.Wait()
				defer func() { _ = conn.Close() }()
				gaps := append(slices.Repeat([]time.Duration{15 * time.Second}, len(body)-1), test.lastGap)

				sender.Go(func() { // The response shows a failed write.
					_, _ = io.WriteString(conn, head)
					for i, gap := range gaps {
						time.Sleep(gap)
						_, _ = conn.Write([]byte{body[i]})
					}
				})
				response, err := http.ReadResponse(bufio.NewReader(conn), nil)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = response.Body.Close() }()

				assertEqual(t, "status", response.StatusCode, test.want)
			})
		})
	}
}
