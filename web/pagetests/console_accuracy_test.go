package pagetests

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/policies/wasm/wasmtest"
)

// These tests check that the console says nothing false, and leaves nothing out in silence. v is a browser tab.

// visit opens a page of the console by its address after the #.
func (v *browserTab) visit(address string) {
	v.t.Helper()
	v.evalText(fmt.Sprintf("location.hash = %q", address))
}

// look is pictures, but only if go test keeps artifacts.
func (v *browserTab) look(name string) {
	v.t.Helper()
	if keepsArtifacts() {
		v.pictures(name)
	}
}

// The list of db asks builtin:weights twice. The first step denies free users, and the second makes large requests
// heavier than the limit.
func TestEachBindingOfASemaphoreHasItsOwnCountsAndDialogs(t *testing.T) {
	t.Parallel()
	s := serve(t)
	step := func(config string) string {
		return fmt.Sprintf(`{"name":"builtin:weights","config":%q,"timeout":"500ms"}`, config)
	}
	s.mustRequest("PUT", "semaphores/db",
		`{"limit":10,"policy":[`+step("attribute tier\nfree 0\n* 1")+`,`+step("attribute size\nlarge 20\n* 1")+`]}`)
	for _, attribute := range []string{"tier=free", "tier=free", "size=large", "size=small"} {
		answer, err := testenv.HTTP.Post(s.url+"/v1/semaphores/db/acquire?attr."+attribute, "", nil)
		testenv.NoError(t, err)
		testenv.NoError(t, answer.Body.Close())
	}

	v := openTab(t, s.url+"/#/policies/builtin:weights")

	v.waitForElementTexts(".bindings td.name", "step 1 db", "step 2 db")
	v.waitForElementTexts(".bindings td.at-6", "4", "2")
	v.waitForElementTexts(".bindings td.at-4", "2", "1\n1 too heavy")
	v.click("Denials")
	v.waitUntil(`document.querySelectorAll(".decisions li").length === 3`)
	v.waitForText("refused: 20 permits", "weight_exceeds_limit: the weight 20 is above the limit of 10")
	v.look("too-heavy")

	// The dialogs of the second step show and change that step, although both steps have the same policy.
	v.clickBeside(".bindings", "step 2", "Settings…")
	v.awaitField("config", "attribute size\nlarge 20\n* 1")
	v.fillField("config", "attribute size\n* 3")
	v.look("second-step")
	v.submitDialog("Save the binding")
	s.assertDecisions(map[string]string{"db": "3"})
	v.clickBeside(".bindings", "step 2", "Unbind…")
	v.waitForElementTexts("dialog .output", "attribute size\n* 3")
	v.click("Unbind the policy")
	v.waitForElementTexts(".bindings td.name", "db")
	expectParts(t, s.mustRequest("GET", "semaphores/db", ""), `"config":"attribute tier\nfree 0\n* 1"`)
}

func TestAFailedUploadSaysWhyOrThatItsResultIsUnknown(t *testing.T) {
	t.Parallel()
	m := &wasmtest.Builder{Memories: [][]byte{{0, 1}}}
	m.Export("memory", 2, 0)
	m.Export("permitd_abi_v1", 0, m.Func("", ""))
	m.Export("evaluate", 0, m.Func(strings.Repeat(wasmtest.Int64, 4), wasmtest.Int64, wasmtest.Unreachable))
	file := filepath.Join(t.TempDir(), "crash.wasm")
	testenv.NoError(t, os.WriteFile(file, m.Bytes(), 0o600))
	v := openTab(t, serve(t).url+"/#/policies")
	v.waitForText("There is no policy yet")

	v.runActions(chromedp.SetUploadFiles(chromedp.CSS("[type=file]"), []string{file}))
	v.click("Upload")

	v.waitForElementTexts("article p",
		"The module fails on the sample requests: find the fault with permitd policy eval FILE, and upload it again.")
	v.waitForText("unreachable")
	v.look("refused")

	upload := func(file, content, name string) {
		t.Helper()
		path := testenv.WriteFile(t, filepath.Join(t.TempDir(), file), content)
		v.runActions(chromedp.SetUploadFiles(chromedp.CSS("[type=file]"), []string{path}))
		v.typeInto("name", name)
		v.click("Upload")
	}
	module, _ := constantPolicy(1)
	upload("package.json", `{"name":"gold"}`, "gold")
	v.waitForText("package.json was refused", "another kind of file")
	upload("empty.wasm", "", "gold")
	v.waitUntil(`document.querySelector("article p").innerText.endsWith("is the file empty?")`)
	upload("large.wasm", strings.Repeat("x", policies.ModuleMax+1), "gold")
	v.waitForText("The body may have up to 8 MiB")
	upload("blank.wasm", module, " ")
	v.waitForText("blank.wasm was refused", "begin or end with a space")
	upload("twin.wasm", module, "gold ")
	v.waitForText("twin.wasm was refused", "begin or end with a space")

	v.loseAnswer(`request.method === "PUT"`)
	upload("gold.wasm", module, "gold")
	v.waitForText("The result of uploading gold.wasm is unknown", "not bound")
	v.look("unknown")
}

func TestTryItGivesUpARevokedPermitAndKnowsItsOwnTab(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/playground", "limit=3&ttl=1h") // So the permit does not come back by expiring.
	v := openTab(t, s.url+"/#/try")
	v.click("Take a permit")
	v.waitForText("You hold slot 0.")
	id := regexp.MustCompile(`"id":"(\w+)"`).FindStringSubmatch(s.mustRequest("GET", "leases", ""))[1]
	v.click("Take another")
	v.waitForElementTexts(".hold strong", "This tab", "This tab", "Free")

	s.mustRequest("POST", "semaphores/playground/leases/"+id+"/revoke", "reason=lunch")

	v.waitForElementTexts(".hold strong", "Free", "This tab", "Free")
	v.waitForText("Your permit is gone.", "lunch", "You hold slot 1.", "Release my permit")
	v.waitUntil(`document.querySelector(".hold.ended").textContent === "This tab"`)
	v.look("revoked")

	// This tab waits in front of seven others.
	s.mustRequest("POST", "semaphores/playground/acquire", "permits=2&holder=Browser+tab+other")
	v.click("Take another")
	v.waitForText("You wait.")
	for range 7 {
		s.enqueueWaiters("semaphores/playground/acquire", "wait=10m&holder=script")
	}
	v.waitForElementTexts(".hold strong", "Another tab", "This tab", "Another tab")
	v.waitForElementTexts(".in-line li:first-child bdi, .in-line a", "This tab", "and 2 more")
	v.look("queue")

	s.mustRequest("PATCH", "semaphores/playground", "paused=true")
	v.waitForText("You wait. An operator has paused playground")
	v.look("paused")
}

// serveRates has rates that nothing refills during a test, and a semaphore of which half is held.
func serveRates(t *testing.T) *permitd {
	s := serve(t)
	for name, spent := range map[string]int{"busy-rate": 3, "calm-rate": 1} {
		s.mustRequest("PUT", "semaphores/"+name, `{"budgets":{"requests":{"rate":"4/720h"}},`+
			`"policy":{"name":"builtin:weights","config":"attribute tier\n* 1","timeout":"500ms"}}`)
		for range spent {
			s.mustRequest("POST", "semaphores/"+name+"/consume", "")
		}
	}
	s.mustRequest("PUT", "semaphores/half", "limit=2")
	s.mustRequest("POST", "semaphores/half/acquire", "ttl=1h")
	return s
}

func TestRatesAreSortedByUseAndShowNoImpliedLimit(t *testing.T) {
	t.Parallel()
	s := serveRates(t)
	v := openTab(t, s.url+"/#/?sort=-In+use")
	v.waitForElementTexts("td.name a", "busy-rate", "half", "calm-rate")

	// Fields count too, and so does a number just below the limit, which would be the free permits.
	check := func() {
		t.Helper()
		const all = `document.body.textContent + " " + [...document.querySelectorAll("input, textarea")].map(e => e.value)`
		if found := regexp.MustCompile(`.{0,40}\b(1,?000,?000|999,?99\d)\b`).FindString(v.evalText(all)); found != "" {
			t.Errorf("%s shows the implied limit: %s", v.evalText("location.hash"), found)
		}
	}
	check()
	v.visit("/policies/builtin:weights")
	v.waitForText("as on busy-rate;")
	check()
	v.clickSelector(".decisions button")
	v.waitUntil(`/as on \S+ at /.test(document.body.innerText)`)
	v.click("Ask the policy")
	v.waitForElementTexts("#trial dd", "1 permit")
	check()
	v.look("trial")

	v.visit("/semaphores/busy-rate")
	for _, button := range []string{"Resize…", "Edit…", "Pause grants"} {
		v.click(button)
		v.waitUntil(`document.querySelector("dialog[open]")`)
		check()
		v.click("Cancel")
	}

	const rate = `{"budgets":{"requests":{"rate":"5/1s"}}}`
	s.mustRequest("PUT", "semaphores/playground", rate)
	v.visit("/try")
	v.waitForText("You hold no permit.")
	check()

	s.mustRequest("PUT", "templates/api-*", rate)
	s.mustRequest("DELETE", "templates/api-*", "")
	s.mustRequest("PATCH", "semaphores/calm-rate", "limit=5")
	s.mustRequest("DELETE", "semaphores/busy-rate", "")
	v.visit("/events")
	v.waitForText("deleted the semaphore", "deleted the template")
	check()
	v.look("deletions")
}

func TestThePageOfATemplateShowsItsSettingsAndAllThatItFreezes(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy-*", "limit=1")
	s.mustRequest("POST", "semaphores/deploy-shop/acquire", "ttl=1h")
	s.mustRequest("PUT", "semaphores/deploy-db", "limit=1")
	for _, name := range []string{"deploy-hotfix", "other"} {
		s.mustRequest("PUT", "semaphores/"+name, `{"limit":1,"paused":true}`)
	}
	v := openTab(t, s.url+"/#/?template=deploy-*&sort=Name")
	v.waitForElementTexts("td.name a", "deploy-shop")

	s.mustRequest("POST", "templates/deploy-*/pause-all", "reason=release")
	s.mustRequest("PATCH", "semaphores/deploy-hotfix", `{"paused":false}`)

	v.waitForElementTexts("td.name a", "deploy-db", "deploy-shop")
	v.waitForText("1 in all, and 1 other paused name that matches")
	v.look("frozen")

	// The search finds a template by a part of its pattern, and by a name that it would define.
	s.mustRequest("PUT", "templates/api-*", `{"ttl":"45s","description":"for customers","share_by":"tenant",
		"budgets":{"requests":{"rate":"5/s"}},"share_budgets":{"*":{"daily":{"quota":100,"per":"day"}}}}`)
	for _, query := range []string{"API", "api-unused"} {
		v.visit("/?q=" + query)
		v.waitForText("“" + query + "”")
		v.waitForElementTexts("td.name a", "api-*")
	}
	v.look("found-template")
	v.click("api-*")
	v.waitForText("requests 5/s", "Each tenant: daily 100 each day.", "45 s", "for customers")
	v.showsNoLimitMax()
	v.look("template")
}

func TestTheSearchOfEventsFindsTheWordsOfARow(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", "limit=3")
	s.mustRequest("POST", "semaphores/db/acquire", "ttl=1h&holder=anna")
	s.breaksAll("db")
	s.mustRequest("PATCH", "semaphores/db", "limit=4")
	s.mustRequest("PUT", "templates/job-*", "limit=1")
	s.mustRequest("POST", "templates/job-*/pause-all", "")
	s.mustRequest("POST", "templates/job-*/resume-all", "")
	v := openTab(t, s.url+"/#/events")

	for query, want := range map[string]string{
		"Made the":                "made the semaphore",
		"broke the lease of anna": "broke the lease of anna",
		"limit 1":                 "set the template job-*",
		"Break":                   "broke the lease of anna",
		"resize":                  "changed the semaphore",
		"freeze":                  "set the template job-*",
		"thaw":                    "set the template job-*",
	} {
		v.visit("/events?q=" + query)
		v.waitForText("with “" + query + "”")
		v.waitForElementTexts("td.name", want)
	}
}

func TestAWrongAddressSaysSoAndLeadsOn(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/ci%2Fbuilds", "limit=3")
	v := openTab(t, s.url+"/#/semaphores/100%")
	v.waitForText("There is no semaphore “100%”", "See all semaphores")
	for address, heading := range map[string]string{
		"/semaphores/":          "Page not found",
		"/semaphores/ci/builds": "Semaphores / ci/builds",
		"/policies/%":           "There is no policy “%”",
		"/?template=nope":       "There is no template “nope”",
	} {
		v.visit(address)
		v.waitForElementTexts("h1", heading)
	}

	v.runActions(chromedp.Navigate(s.url + "/docs/some/nope"))
	v.waitForElementTexts("article h1", "Page not found")
	v.look("manual")
	if got := v.evalNumber(`performance.getEntriesByType("navigation")[0].responseStatus`); got != http.StatusNotFound {
		t.Errorf("got the status %v, want 404", got)
	}
	v.click("begin at the first page")
	v.waitUntil(`location.pathname === "/docs/"`)
}

func TestAListThatIsCutSaysSo(t *testing.T) {
	t.Parallel()
	s := serve(t)
	var tenants []string
	for n := range 12 {
		tenants = append(tenants, fmt.Sprintf(`"t%d":{"tokens":{"rate":"5/1s"}}`, n))
	}
	s.mustRequest("PUT", "semaphores/db",
		`{"limit":1,"paused":true,"share_by":"tenant","share_budgets":{`+strings.Join(tenants, ",")+`}}`)
	for range 103 {
		s.enqueueWaiters("semaphores/db/acquire", "wait=10m&attr.tenant=t0")
	}
	// The server ends a page early if its items are large. This overview has one item of 61.
	short := strings.Replace(s.mustRequest("GET", "overview", ""), `"found":1`, `"found":61`, 1)
	v := openTab(t, replay(t, s, map[string]string{"/v1/overview": short}))
	v.waitForText("1–1 of 61")
	v.click("Next")
	v.waitForText("2–2 of 61")

	v.visit("/semaphores/db")
	v.waitForText("Only 100 of the 103 waiters are listed.", "And 2 more, which permitd get db shows.")
	v.look("cut")
}

func TestATemplatesPageShowsTheSettingsAsASemaphoresPageDoes(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const definition = `{"limit":3,"ttl_max":"2h","max_waiters":70,"share_by":"tenant",
		"budgets":{"requests":{"rate":"5/s","burst":20},"daily":{"quota":900,"per":"day","zone":"Asia/Tokyo"}},
		"share_budgets":{"*":{"tokens":{"rate":"500/1m","burst":80}}}}`
	s.mustRequest("PUT", "templates/api-*", definition)
	s.mustRequest("PUT", "semaphores/llm", definition)
	v := openTab(t, s.url)

	for _, page := range []struct{ name, address, heading string }{
		{"template", "/?template=api-*", "Semaphores of api-*"},
		{"semaphore", "/semaphores/llm", "Semaphores / llm"},
	} {
		v.visit(page.address)
		v.waitForText(page.heading, "Limit\n3", "Rate\n5/s", "Burst\n20", "ttl_max\n2 h", "max_waiters\n70",
			"900 each day (Asia/Tokyo)", "Each tenant: tokens 500/min (burst 80).")
		v.look("settings-" + page.name)
	}
}
