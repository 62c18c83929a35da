package pagetests

import (
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// An operator looks through a server that has hardly any history yet, and edits a semaphore while the server stops.
func TestAnOperatorSetsUpAYoungServerAndLosesIt(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", `{"limit":4,"description":"`+strings.Repeat("The orders. ", 15)+`"}`)
	s.mustRequest("POST", "semaphores/db/acquire", "ttl=1h&permits=3")
	s.mustRequest("PUT", "semaphores/api",
		`{"budgets":{"daily":{"quota":5000,"per":"day","counts":"requests"},"requests":{"rate":"10/24h"}}}`)
	s.mustRequest("POST", "semaphores/api/consume", "cost.requests=3")
	s.mustRequest("PUT", "semaphores/tenants",
		`{"share_by":"tenant","share_budgets":{"*":{"tokens":{"rate":"900/1m"}}}}`)
	s.mustRequest("PUT", "templates/key-*", `{"budgets":{"requests":{"rate":"20/24h"}}}`)
	s.mustRequest("POST", "semaphores/key-1/consume", "")

	v := openTab(t, s.url)

	// The pages of rates never show the limit of 1,000,000, which stands for no limit.
	v.waitForText("3 of 10", "requests 10/24h", "tokens 900/min per tenant", "3 of 4")
	v.waitUntil(`!document.body.innerText.includes("of 1M")`)
	v.pictures("rates")
	v.click("key-*")
	v.waitForText("1 of 20", "requests 20/24h")
	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/api"))
	v.waitForText("7 of 10 requests left.")
	v.waitUntil(`!document.body.innerText.includes("1,000,000")`)

	v.click("Events")
	v.waitForText("made the semaphore", "The orders.")
	v.pictures("events") // which must not scroll sideways

	// The first chart is drawn from its left edge on, and the second chart is below it.
	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/db"))
	v.waitForText("1 of 4 free.")
	v.waitUntil(`(c => c.getContext("2d").getImageData(10, 0, 1, c.height).data.some(Boolean))(
		document.querySelector(".chart canvas"))`)
	v.waitUntil(`(([a, b]) => b.getBoundingClientRect().top > a.getBoundingClientRect().bottom)(
		document.querySelectorAll(".chart"))`)
	v.pictures("young")

	v.click("Resize…")
	v.waitUntil(`document.activeElement.name === "limit"`)
	v.runActions(chromedp.KeyEvent("12\r"))
	v.waitForText("9 of 12 free.")

	// The server stops before the form is saved. The dialog keeps the input, and shows the error without scrolling.
	v.click("Edit…")
	v.typeInto("ttl", "45s")
	s.stop()
	v.click("Save the settings")
	v.waitForText("The server did not answer. The change may have been applied, so check before you repeat it.")
	v.waitUntil(`document.querySelector("[name=ttl]").value === "45s"`)
	v.waitUntil(`document.querySelector(".refused").getBoundingClientRect().bottom <
		document.querySelector("dialog").getBoundingClientRect().bottom`)
}

// Over plain HTTP with a host name, a browser has no navigator.clipboard. The copy button must work nevertheless.
func TestAnEmptyConsoleCopiesOverPlainHTTPAndLeadsToTheManual(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *server.Config) { c.LocalOnly = false })
	url := strings.Replace(s.url, "127.0.0.1", hostName, 1)
	v := openTab(t, url)
	v.waitForText("There is no semaphore yet", "New semaphore")
	v.waitUntil(`!navigator.clipboard`)
	// A click from a script may not copy.
	v.runActions(chromedp.Focus(chromedp.CSS(".empty button")), chromedp.KeyEvent(kb.Enter))
	paste := command(input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: "keyDown", Commands: []string{"paste"}})
	v.runActions(chromedp.Focus(chromedp.CSS("#search")), paste)
	want := "permitd run backup --limit 1 --url " + url + " -- sleep 60"
	testenv.AwaitEqual(t, "the pasted text", want, func() string {
		return v.evalText(`document.querySelector("#search").value`)
	})
	v.click("Manual")
	v.waitForText("Next: Tutorial")
}

func TestTheFormMakesALockOrARateOrBoth(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := openTab(t, s.url)
	for _, c := range []struct {
		name   string
		fields map[string]string
		want   []string
	}{
		{"lock", nil, []string{`"limit":1,`}},
		{
			"both",
			map[string]string{"limit": "3", "rate": "100/h,burst=10"},
			[]string{`"limit":3,`, `"requests":{"rate":"100/1h","burst":10}`},
		},
		{"quota", map[string]string{"quotas": "daily=5/day"}, []string{`"limit":1000000,`, `"quota":5`}},
		{"sms", map[string]string{"rate": "5/s"}, []string{`"limit":1000000,`, `"requests":{"rate":"5/1s"`}},
	} {
		v.click("Overview")
		v.click("New semaphore")
		v.expandGroup("More settings")
		v.expandGroup("Rates")
		v.typeInto("name", c.name)
		for field, text := range c.fields {
			v.typeInto(field, text)
		}
		v.click("Make the semaphore")
		v.waitForText("Semaphores / " + c.name)
		expectParts(t, s.mustRequest("GET", "semaphores/"+c.name, ""), c.want...)
	}

	// The last semaphore, sms, has only a rate. Now it gets a limit too.
	v.click("Resize…")
	v.waitForText("leaves the rate")
	v.waitUntil(`document.querySelector("[name=limit]").value === ""`)
	v.typeInto("limit", "10")
	v.click("Resize it")
	v.waitForText("Saved, with warnings")
	v.click("Close")
	v.click("Events")
	v.waitForElementTexts("tbody tr:first-child .at-7", "limit 10")
	v.showsNoLimitMax()
}

func TestEnforcingATemplateOfARateNamesWhoStaysUnlimited(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := openTab(t, s.url)
	v.click("New template")
	v.typeInto("pattern", "api/*")
	v.typeInto("rate", "fast")
	v.click("Make the template")
	v.waitForText("Cannot read “fast”")
	v.pictures("new-template")
	v.typeInto("rate", "100/24h")
	v.click("Make the template")
	v.waitForText("requests 100/24h")

	// The edit of api/acme chooses observe_only itself, so enforcing the template does not reach it.
	s.mustRequest("PATCH", "templates/api%2F*", `{"observe_only":true}`)
	s.mustRequest("PATCH", "semaphores/api%2Facme", `{"observe_only":true,"budgets":{"requests":{"rate":"5/24h"}}}`)
	v.waitForText("api/acme")
	v.click("api/*")
	v.click("Edit the template…")
	v.waitUntil(`document.querySelector("[name=limit]").value === ""`)
	v.clickSelector("[name=observe_only]")
	v.click("Save the template")
	v.waitUntil(`/Saved, with warnings.*api\/acme/s.test(document.querySelector("dialog").innerText)`)
	v.pictures("enforced-template")
	expectParts(t, s.mustRequest("GET", "templates/api%2F*", ""), `"limit":1000000,`)
}
