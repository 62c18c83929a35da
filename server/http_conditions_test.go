package server

import (
	"net/http"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
)

func TestConditionsTakeStarsListsAndForeignTags(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for _, path := range []string{db, "/v1/templates/ci*"} {
		for _, step := range []struct {
			status                int
			method, body, headers string
		}{
			{412, "PUT", "limit=1", "If-Match: *"},
			{404, "PATCH", "limit=1", "If-Match: *"},
			{404, "DELETE", "", "If-None-Match: *"},
			{201, "PUT", "limit=1", `If-None-Match: "1"`},
			{412, "DELETE", "", "If-None-Match: *"},
			{412, "PATCH", "limit=2", "If-None-Match: *"},
			{412, "PUT", "limit=2", `If-None-Match: "7", W/"1"`},
			{412, "PUT", "limit=2", `If-Match: "of,another"`},
			{412, "PUT", "limit=2", `If-Match: "0"`},
			{412, "PUT", "limit=2", "If-Match: \"1\"\nIf-None-Match: *"},
			{400, "PUT", "limit=2", `If-Match: "1" "2"`},
			{200, "PUT", "limit=2", "If-Match: *"},
			{200, "PATCH", "limit=3", `If-Match: ,"a,b" ,, "2"`},
			{200, "PATCH", "limit=4", "If-Match: 3"},
			{200, "PATCH", "limit=5", "If-Match: \"4\"\nIf-None-Match: \"3\""},
			{200, "GET", "", `If-None-Match: "5"`},
			{412, "DELETE", "", `If-Match: "3", "4"`},
			{412, "PATCH", "limit=6", `If-Match: "4-gzip"`},
			{412, "PATCH", "limit=6", `If-Match: "5-brand"`},
			{412, "PATCH", "limit=6", `If-None-Match: "5-gzip"`},
			{200, "PATCH", "limit=6", `If-Match: "5-gzip"`},
			{200, "PATCH", "limit=7", `If-Match: "1-br", W/"6-zstd"`},
			{200, "PATCH", "limit=8", `If-Match: 7--gzip-br`},
			{204, "DELETE", "", `If-Match: "7", "8"`},
		} {
			if w := s.doRequest(step.method, path, step.body, strings.Split(step.headers, "\n")...); w.Code != step.status {
				t.Errorf("%s %+v: got %d %s, want %d", path, step, w.Code, w.Body, step.status)
			}
		}
	}
}

func TestIfMatchTakesWhatRelease03Took(t *testing.T) {
	t.Parallel()
	for tag, rev := range map[string]int64{`""7""`: 7, `07`: 7, `"07"`: 7, `+7`: 7, `"7`: 7, `7"`: 7, `W/""+07`: 7, `W/`: 0, ``: 0} {
		r := &http.Request{Method: http.MethodPut, Header: http.Header{"If-Match": {tag}}}
		if c, err := new(Server).conditionOf(r, "db", nil); err != nil || c != (engine.Condition{IfRev: rev}) {
			t.Errorf("%s: got %+v, %v; want only IfRev %d", tag, c, err, rev)
		}
	}
}

func TestAStarTiesOnlyAPutToARevision(t *testing.T) {
	t.Parallel()
	for method, rev := range map[string]int64{"PUT": 7, "PATCH": 0, "DELETE": 0} {
		r := &http.Request{Method: method, Header: http.Header{"If-Match": {"*"}}}
		if c, err := new(Server).conditionOf(r, "db", func(string) (int64, error) { return 7, nil }); err != nil || c != (engine.Condition{IfRev: rev}) {
			t.Errorf("%s: got %+v, %v; want only IfRev %d", method, c, err, rev)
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
		if w := s.doRequest(step.method, db, step.body, step.header); w.Code != step.status {
			t.Errorf("%+v: got %d %s, want %d", step, w.Code, w.Body, step.status)
		}
	}
}

func TestANameThatOnlyMatchesATemplateCountsAsAbsent(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const ifAbsent = "If-None-Match: *"
	s.expectStatus(201, "PUT", "/v1/templates/-?name=t*", "limit=1&hold_max=1h")
	s.expectStatus(200, "POST", "/v1/semaphores/taken/acquire", "")
	for _, target := range []string{"/v1/semaphores/taken", "/v1/semaphores/tidy"} {
		if got := s.expectStatus(201, "PUT", target, "limit=5", ifAbsent); strings.Contains(got, `"hold_max":"1h`) {
			t.Errorf("%s: got %s, want nothing of the template's definition", target, got)
		}
		s.expectStatus(201, "PUT", target, "limit=5", ifAbsent)
		s.expectStatus(412, "PUT", target, "limit=6", ifAbsent)
	}
}
