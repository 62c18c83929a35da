package pagetests

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"regexp"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// A signed token without the scope operate gets answers without addresses and configurations. Every page must cope.
func TestEveryPageWorksForAGuest(t *testing.T) {
	t.Parallel()
	entry := fmt.Sprintf("- {name: ops, sha256: %x, scopes: [lease, operate, read]}\n", sha256.Sum256([]byte("ops-token")))
	tokens, err := server.ReadTokens([]byte(entry))
	testenv.NoError(t, err)
	s := serve(t, func(c *server.Config) { c.Tokens, c.LocalOnly = tokens, false })
	s.token = "ops-token"
	s.mustRequest("PUT", "semaphores/db", `{"limit":1}`)
	s.mustRequest("POST", "semaphores/db/acquire", "ttl=10m")
	const step = `{"name":"builtin:weights","config":"attribute code\ninvitation 1"}`
	s.mustRequest("PATCH", "semaphores/db", `{"policy":[`+step+`,`+step+`]}`)
	var signed struct{ Token string }
	testenv.NoError(t, json.Unmarshal([]byte(s.mustRequest("POST", "tokens", "name=visitor&scopes=read")), &signed))

	v := openTab(t, s.url)
	v.waitForText("This server requires a token")
	v.typeInto("token", signed.Token)
	v.click("Use the token")
	v.waitForText("visitor", "1 in all")

	unwanted := regexp.MustCompile(`127\.0\.0\.1|invitation|undefined`)
	for _, page := range []struct{ path, text string }{
		{"semaphores/db", "builtin:weights"},
		{"nodes", "node 1"},
		{"leases", "ops"},
		{"events", "(hidden)"},
		{"policies/builtin:weights", "db"},
		{"semaphores/db?view=history", "ops"},
	} {
		v.runActions(chromedp.Evaluate[chromedp.Void](`location.hash = "#/` + page.path + `"`))
		v.waitForText(page.text)
		if found := unwanted.FindString(v.evalText(`document.querySelector("main").innerHTML`)); found != "" {
			t.Errorf("the page %s has %q, want no such text", page.path, found)
		}
	}
}
