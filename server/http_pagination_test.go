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
			t.Fatal(path, text)
		}
		more := s.answers(200, "GET", path+"?count=1&after="+url.QueryEscape(*first.Next), "", narrow)
		read(t, more, &second)
		if !strings.Contains(text, `"a/1`) || !strings.Contains(more, `"z/1`) || second.Next != nil || strings.Contains(text+more, "foreign") {
			t.Errorf("%s: %s%s", path, text, more)
		}
	}
	w := s.open(narrow)
	w.send(`{"type":"watch","ref":"w","topic":"semaphores"}`)
	var names []string
	for _, v := range w.expect("state")["semaphores"].([]any) {
		names = append(names, v.(message)["name"].(string))
	}
	if !slices.Equal(names, []string{"a/1", "z/1"}) {
		t.Errorf("the watch has %q", names)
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
		t.Fatalf("%d bytes, %d items", len(text), len(first.Items))
	}
	if read(t, s.answers(200, "GET", "/v1/semaphores?after="+*first.Next, ""), &second); len(first.Items)+len(second.Items) != names || second.Next != nil {
		t.Errorf("%d and %d items", len(first.Items), len(second.Items))
	}
	text = s.answers(200, "GET", "/v1/semaphores?brief=true", "")
	if read(t, text, &brief); len(brief.Items) != names || len(text) > names*1000 {
		t.Errorf("brief: %d bytes, %d items", len(text), len(brief.Items))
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
			t.Errorf("%s: %q", path, got.Warnings)
		}
	}
}

func TestDeclaringANameEndsNoPauseUnseen(t *testing.T) {
	t.Parallel()
	s := serveTeam(t)
	s.answers(201, "PUT", "/v1/templates/*", "limit=1", ops)
	s.answers(200, "POST", pathOfName("a/used")+"/acquire", "", narrow)
	s.answers(200, "PATCH", "/v1/templates/*", "paused=true", ops)
	for _, c := range []struct {
		path, body, warning string
		paused              bool
	}{
		{pathOfName("a/new"), "limit=5", "a/new stays paused", true},
		{pathOfName("a/used"), "limit=5", "a/used stays paused", true},
		{pathOfName("a/new"), "limit=6", "a/new is no longer paused", false},
		{pathOfName("a/meant"), "limit=5&paused=false", "", false},
		{"/v1/templates/z%2F*", "limit=5", "the names that z/* takes from the template * are no longer paused", false},
	} {
		var got template
		read(t, s.ask("PUT", c.path, c.body, narrow).Body.String(), &got)
		if text := strings.Join(got.Warnings, ""); got.Rev == 0 || got.Definition.Paused != c.paused || !strings.HasPrefix(text, c.warning) || (text == "") != (c.warning == "") {
			t.Errorf("%s %s: %+v", c.path, c.body, got)
		}
	}
}

func TestAWholeLeaseStringEndsItsLeaseAndIsNotLogged(t *testing.T) {
	t.Parallel()
	var log logLines
	s := serve(t, func(c *Config) { c.Log, c.LogRequests = log.logger(), true })
	broken, revoked := s.take("a%2Fb", "limit=2"), s.take("a%2Fb", "")
	s.answers(200, "DELETE", pathOfName("a/b")+"/leases/"+broken, "")
	s.answers(200, "POST", pathOfName("a/b")+"/leases/"+revoked+"/revoke", "")
	s.answers(404, "GET", pathOfName(revoked), "")
	if held := s.status("a%2Fb").Leases; held != 1 {
		t.Errorf("%d leases are left", held)
	}
	for _, lease := range []string{broken, revoked} {
		if id, secret, _ := strings.Cut(lease, "."); !strings.Contains(log.String(), "/leases/"+id) || strings.Contains(log.String(), secret) {
			t.Errorf("%s: %s", lease, log.String())
		}
	}
}
