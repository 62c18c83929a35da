package server

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine"
)

const narrow = "Authorization: Bearer narrow-token"

// serveTeam starts a server with a token for everything, and one for a/* and z/*.
func serveTeam(t *testing.T) *replica {
	t.Helper()
	tokens, err := ReadTokens([]byte(opsEntry +
		"- {name: team, sha256: " + hashOf("narrow-token") + ", scopes: [lease, operate, read], semaphores: [a/*, z/*]}\n"))
	if err != nil {
		t.Fatal(err)
	}
	return serve(t, func(c *Config) { c.Tokens = tokens })
}

func pathOfName(name string) string { return "/v1/semaphores/" + url.PathEscape(name) }

func TestANarrowTokenSeesAllOfItsOwnAndNothingElse(t *testing.T) {
	t.Parallel()
	s := serveTeam(t)
	for i := range topicItems + 1 {
		if _, _, err := s.engine.Put(t.Context(), fmt.Sprint("foreign/", i), engine.Definition{Limit: 1}, engine.Condition{}, ""); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"a/1", "foreign/1", "foreign/2", "z/1", "zz-foreign"} {
		s.answers(200, "POST", pathOfName(name)+"/acquire", "limit=1&ttl=1h", ops)
		s.answers(201, "PUT", "/v1/templates/"+url.PathEscape(name+"/*"), "limit=1", ops)
	}
	for _, path := range []string{"/v1/semaphores", "/v1/history", "/v1/leases", "/v1/templates"} {
		var first, second list[message]
		text := s.answers(200, "GET", path+"?count=1", "", narrow)
		if read(t, text, &first); first.Next == nil {
			t.Fatalf("%s: got %s, want a next page", path, text)
		}
		more := s.answers(200, "GET", path+"?count=1&after="+url.QueryEscape(*first.Next), "", narrow)
		read(t, more, &second)
		if !strings.Contains(text, `"a/1`) || !strings.Contains(more, `"z/1`) || second.Next != nil || strings.Contains(text+more, "foreign") {
			t.Errorf("%s: got the pages %s and %s, want a/1 on the first, z/1 on the second, no third, and nothing foreign", path, text, more)
		}
	}
	w := s.open(narrow)
	w.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	var names []string
	for _, v := range w.expect("state")["semaphores"].([]any) {
		names = append(names, v.(message)["name"].(string))
	}
	if !slices.Equal(names, []string{"a/1", "z/1"}) {
		t.Errorf("the watch has %q, want a/1 and z/1", names)
	}
}

func TestPagesAreBoundedInBytes(t *testing.T) {
	t.Parallel()
	s := serve(t)
	var overrides []string
	for i := range 1000 {
		overrides = append(overrides, fmt.Sprintf(`"%0200d":1`, i))
	}
	s.answers(201, "PUT", "/v1/templates/m*", `{"limit":1,"share_by":"t","share_overrides":{`+strings.Join(overrides, ",")+`}}`)
	const names = 25 // of 205 kB each
	for i := range names {
		s.take(fmt.Sprint("m", i), "ttl=1h")
	}
	var first, second, brief list[struct{}]
	text := s.answers(200, "GET", "/v1/semaphores", "")
	if read(t, text, &first); len(text) > pageBytesMax+300_000 || first.Next == nil {
		t.Fatalf("got %d bytes with %d items, want at most %d bytes and a next page", len(text), len(first.Items), pageBytesMax+300_000)
	}
	if read(t, s.answers(200, "GET", "/v1/semaphores?after="+*first.Next, ""), &second); len(first.Items)+len(second.Items) != names || second.Next != nil {
		t.Errorf("got pages of %d and %d items, want %d in all and no third page", len(first.Items), len(second.Items), names)
	}
	text = s.answers(200, "GET", "/v1/semaphores?brief=true", "")
	if read(t, text, &brief); len(brief.Items) != names || len(text) > names*1000 {
		t.Errorf("brief: got %d items in %d bytes, want %d in at most %d", len(brief.Items), len(text), names, names*1000)
	}
}

func TestAMisspeltParameterOfAListGetsAWarning(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.take("db", "limit=1")
	for path, want := range map[string]string{
		"/v1/leases?semaphor=db": "semaphor", "/v1/semaphores?prefx=d": "prefx", "/v1/events?semaphor=db": "semaphor", "/v1/overview?q=db": "q",
		"/v1/history?semaphore=db&x=1": "x", db + "/history?snce=1h": "snce", db + "/waiters?name=db": "name",
		"/v1/leases?semaphore=db": "", "/v1/semaphores/-/leases?name=db": "",
	} {
		var got struct {
			Warnings []string `json:"warnings"`
		}
		read(t, s.answers(200, "GET", path, ""), &got)
		if text := strings.Join(got.Warnings, ""); (text == "") != (want == "") || want != "" && !strings.HasPrefix(text, `the parameter "`+want+`" is ignored`) {
			t.Errorf("%s: got the warnings %q, want one that %q is ignored, or none if that is empty", path, got.Warnings, want)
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
			t.Errorf("%s: got %d items, want 7", path, seen)
		}
	}
	var of list[leaseInfo]
	if read(t, s.answers(200, "GET", "/v1/leases?holder=h1", ""), &of); len(of.Items) != 3 || of.Items[0].Holder != "h1" || of.Items[0].Via != "http" {
		t.Errorf("got %+v, want 3 leases of h1 via http", of.Items)
	}
	if read(t, s.answers(200, "GET", "/v1/leases?older_than=1h", ""), &of); len(of.Items) != 0 {
		t.Errorf("got %+v, want no lease that is older than 1h", of.Items)
	}
	s.answers(400, "GET", "/v1/semaphores?count=1001", "")
	s.answers(409, "DELETE", "/v1/semaphores/job0", "")
	s.answers(204, "DELETE", "/v1/semaphores/job0?break=true&reason=over", "")
}
