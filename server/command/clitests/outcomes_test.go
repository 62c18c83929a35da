package clitests

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/command/internal/cli"
)

// A command must say when its outcome differs from what the operator probably expects, and a refusal must say why.

// Each case sets up a new server, and runs one command. That succeeds, with the wanted warning or with none.
func TestAChangeWarnsOfWhatItMissesOrTakesAway(t *testing.T) {
	t.Parallel()
	const tenants = "create api 5 --share-by t --share-budget *:tokens=9/s --share-quota *:requests=99/day"
	const module = "../../../policies/guests/c/gold.wasm"
	version := sha256Hex(readFile(t, module))[:8]
	cases := []struct {
		name    string
		setUp   []string
		command string
		// want is "" if the command must be silent.
		want string
	}{
		{
			name: "edit of a template with exceptions", command: "template edit t/* --hold-max 1h",
			setUp: []string{"template put t/* 1", "template put t/eu/* 1", "create t/db 1", "pause t/own"},
			want:  "the change of t/* does not apply to names with their own definition: the template t/eu/*, t/db\n",
		},
		{
			name: "edit of a template without exceptions", command: "resize t/* 2",
			setUp: []string{"template put t/* 1", "template put * 1", "create other 1"},
		},
		{
			name: "end of a trial with a narrower one", command: "template edit t/* --observe-only=false",
			setUp: []string{"template put t/* 1 --observe-only", "template put t/eu/* 1 --observe-only"},
			want:  "their own definition: the template t/eu/*",
		},
		{
			name: "narrower template", setUp: []string{"template put t/* 1 --hold-max 1h"},
			command: "template put t/eu/* 2",
			want:    "the names that t/eu/* takes from t/* lose these settings: hold_max 1h",
		},
		{
			name: "first budget of a tenant", setUp: []string{tenants},
			command: "edit api --share-budget acme:tokens=50/s",
		},
		{
			name: "removed budget of a tenant", setUp: []string{tenants},
			command: "edit api --share-budget acme:tokens=50/s --share-quota acme:requests=",
			want:    "the quota requests of * does not limit the tenant acme of api",
		},
		{
			name: "new budget for all tenants", setUp: []string{tenants, "edit api --share-budget acme:tokens=50/s"},
			command: "edit api --share-budget *:images=1/s",
			want:    "the budget images of * does not limit the tenant acme of api",
		},
		{
			name:    "other edit beside a tenant's budget",
			setUp:   []string{tenants, "edit api --share-budget acme:tokens=50/s"},
			command: "edit api --ttl 1m",
		},
		{
			name: "last budget of a pure rate", setUp: []string{"create api --rate 10/s"},
			command: "edit api --budget requests=", want: "api has neither a budget nor a limit left",
		},
		{
			name: "lower rate under an old burst", setUp: []string{"create api --rate 500/1m,burst=400"},
			command: "edit api --rate 10/1m", want: "the budget requests of api keeps its burst of 400",
		},
		{
			name: "lower rate above its burst", setUp: []string{"create api --rate 500/1m,burst=5"},
			command: "edit api --rate 10/1m",
		},
		{
			name: "refill of a template with exceptions", command: "template refill t/*",
			setUp: []string{
				"template put t/* --rate 1/s", "template put t/eu/* --rate 1/s", "create t/db --rate 1/s",
				"create t/lock 1", "pause t/own",
			},
			want: "the refill of t/* does not apply to names with their own definition: the template t/eu/*, t/db\n",
		},
		{
			name: "refill of everything", command: "refill --all",
			setUp: []string{"template put t/* --rate 1/s", "create t/db --rate 1/s"},
		},
		{
			name: "hold_max for a lease that never expires", setUp: []string{"create db 1", "acquire db --ttl 0"},
			command: "edit db --hold-max 1h", want: "hold_max does not end the leases that never expire at db;",
		},
		{
			name:    "hold_max for leases of both kinds",
			setUp:   []string{"create db 2", "acquire db --ttl 0", "acquire db --ttl 1h"},
			command: "edit db --hold-max 1h", want: "hold_max does not end the leases that never expire at db;",
		},
		{
			name: "hold_max of a template",
			setUp: []string{
				"template put t/* 1", "acquire t/a --ttl 0", "acquire t/b --ttl 1h",
				"template put t/eu/* 1", "acquire t/eu/c --ttl 0",
			},
			command: "template edit t/* --hold-max 1h",
			want:    "hold_max does not end the leases that never expire at t/a;",
		},
		{
			name: "hold_max for a lease that expires", setUp: []string{"create db 1", "acquire db --ttl 1h"},
			command: "edit db --hold-max 1h",
		},
		{
			name: "other policy with the old configuration", command: "template edit t/* --policy other",
			setUp: []string{
				"policy put gold " + module, "policy put other " + module,
				"template put t/* 1", "policy bind t/* gold --config 7",
			},
			want: "t/* keeps the configuration that it had for gold",
		},
		{
			name: "same policy without its pin", command: "edit db --policy gold",
			setUp: []string{"policy put gold " + module, "create db 1", "policy bind db gold --version " + version},
			want:  "db is no longer pinned to the version " + version + " of gold",
		},
		{
			name: "first policy", setUp: []string{"policy put gold " + module, "create db 1"},
			command: "edit db --policy gold",
		},
		{
			name: "delete of a paused exception", setUp: []string{"template put t/* 1", "create t/db 1", "pause t/db"},
			command: "delete t/db --yes", want: "t/db was paused, and now grants again under the template t/*",
		},
		{
			name:    "delete of a paused template",
			setUp:   []string{"template put t/* 1", "template put t/eu/* 1", "pause t/eu/*"},
			command: "template rm t/eu/* --yes", want: "t/eu/* was paused, and now grants again under the template t/*",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			url := serve(t, "--data", inMemory)
			mustRunAll(t, url, c.setUp...)

			r := runLine(t, url, c.command)

			r.expectStderr(t, c.command, 0, c.want)
			if c.want == "" {
				expectEqual(t, "stderr", r.stderr, "")
			}
		})
	}
}

func TestARenewalBeyondHoldMaxWarns(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	mustRunAll(t, url, "create db 1 --hold-max 1ms")
	lease := strings.TrimSpace(mustRun(t, "acquire", "db", "--ttl", "30m", "--url", url))

	r := awaitResult(t, "a warning", func(r result) bool { return r.stderr != "" }, "renew", lease, "--url", url)

	r.expectStderr(t, "renew", 0, "the lease was not extended, because it has reached hold_max; it ends in ")
	expectEqual(t, "stdout", r.out, lease+"\n")
}

func TestARefusalOfAnArgumentNamesItsCause(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	cases := []struct {
		name string
		args []string
		want string
	}{
		{"empty id", []string{"promote", "db", ""}, "ID is empty"},
		{"empty name", []string{"pause", ""}, "NAME is empty"},
		{"empty pattern", []string{"template", "get", ""}, "PATTERN is empty"},
		{"long name", []string{"get", strings.Repeat("a", 30_000)}, "a name has at most 200 bytes"},
		{"long name in a request", []string{"acquire", strings.Repeat("a", 30_000)}, "at most 200 bytes"},
		{
			"long token",
			[]string{"get", "db", "--token", strings.Repeat("a", 30_000)},
			"the token or a header is too long",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()

			r := permitd(t, "", append(c.args, "--url", url)...)

			r.expectStderr(t, c.name, cli.ExitUsage, c.want)
		})
	}
}

func TestARefusalOfAFileNamesTheLineOfTheMistake(t *testing.T) {
	t.Parallel()
	url := serve(t, "--data", inMemory)
	const head = "semaphores:\n  a:\n    limit: 1\n  b:\n    limit: 5\n"
	importFile := []string{"import", "--url", url}
	serveTokens := []string{"serve", "--listen", "127.0.0.1:0", "--data", inMemory, "--tokens"}
	cases := []struct {
		name       string
		command    []string
		text, want string
	}{
		{"indentation", importFile, head + "   ttl: 1m\n  c:\n    limit: 1\n", "line 6: did not find expected key"},
		{"tab", importFile, head + "\tttl: 1m\n", "line 6: found a tab"},
		{"open list", importFile, head + "    slots: [a, b\n  c:\n    limit: 1\n", "line 6: did not find expected ','"},
		{
			"comma in JSON", importFile,
			"{\"semaphores\": {\n\"a\": {\"limit\": 1},\n\"b\": {\"limit\": 1}\n\"c\": {}\n}}\n",
			"line 3: did not find expected ','",
		},
		{"override", importFile, head + "    share_by: t\n    share_overrides:\n      x: 1\n      y: 9\n", "line 9: "},
		{
			"tenant with a dot", importFile,
			head + "    share_by: t\n    share_budgets:\n      x.com:\n        tokens: {rate: 0/s}\n", "line 9: ",
		},
		{
			"scope of a token", serveTokens, "- name: a\n  sha256: " + sha256Hex("a") + "\n  scopes: [leases]\n",
			"line 3: ",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "file.yaml")
			err := os.WriteFile(file, []byte(c.text), 0o600)
			if err != nil {
				t.Fatal(err)
			}

			r := permitd(t, "", append(c.command, file)...)

			expectContains(t, "stderr", r.stderr, c.want)
		})
	}
}

// serveInFrontOf returns the URL of a proxy, which answers the first requests with 503.
func serveInFrontOf(t *testing.T, server string, failures int32) string {
	t.Helper()
	target, err := url.Parse(server)
	if err != nil {
		t.Fatal(err)
	}
	var requests atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1) <= failures {
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, r)
	}))
	t.Cleanup(proxy.Close)
	return proxy.URL
}

func TestNodesAsksEachOfSeveralServers(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	first := serve(t, "--data", inMemory)
	silent := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		<-r.Context().Done()
	}))
	t.Cleanup(silent.Close)
	cases := []struct{ name, second, want string }{
		{"down", "http://user:secret@" + testenv.Address(t), "could not be checked: cannot reach"},
		{"silent", silent.URL, silent.URL + " does not answer within 2s"},
		{"with its own store", serve(t, "--data", inMemory), "have different leaders"},
		{"the same behind a proxy", serveInFrontOf(t, first, 0), ""},
		{"back after a failure", serveInFrontOf(t, first, 1), ""},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()

			r := permitd(t, "", "nodes", "--json", "--url", first+","+c.second)

			r.expectStderr(t, "nodes", 0, c.want)
			expectContains(t, "stdout", r.out, `"this server"`)
			if c.want == "" {
				expectEqual(t, "stderr", r.stderr, "")
			}
			if strings.Contains(r.stderr, "secret") {
				t.Errorf("got %q, want no password", r.stderr)
			}
		})
	}
}
