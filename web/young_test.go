package web

import (
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

func TestAnOperatorSetsUpAYoungServerAndLosesIt(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/db", `{"limit":4,"description":"`+strings.Repeat("The orders. ", 15)+`"}`)
	s.asks("POST", "semaphores/db/acquire", "ttl=1h&permits=3")
	s.asks("PUT", "semaphores/api", `{"budgets":{"daily":{"quota":5000,"per":"day","counts":"requests"},"requests":{"rate":"10/24h"}}}`)
	s.asks("POST", "semaphores/api/consume", "cost.requests=3")
	s.asks("PUT", "semaphores/tenants", `{"share_by":"tenant","share_budgets":{"*":{"tokens":{"rate":"900/1m"}}}}`)
	s.asks("PUT", "templates/key-*", `{"budgets":{"requests":{"rate":"20/24h"}}}`)
	s.asks("POST", "semaphores/key-1/consume", "")

	v := opens(t, s.url)
	v.sees("3 of 10", "requests 10/24h", "tokens 900/min per tenant", "3 of 4")
	v.until(`!document.body.innerText.includes("of 1M")`)
	v.pictures("rates")
	v.clicks("key-*")
	v.sees("1 of 20", "requests 20/24h")
	v.does(chromedp.Navigate(s.url + "/#/semaphores/api"))
	v.sees("7 of 10 requests left.")
	v.until(`!document.body.innerText.includes("1,000,000")`)

	v.clicks("Events")
	v.sees("made the semaphore", "The orders.")
	v.pictures("events") // which must not scroll sideways

	v.does(chromedp.Navigate(s.url + "/#/semaphores/db"))
	v.sees("1 of 4 free.")
	v.until(`(c => c.getContext("2d").getImageData(10, 0, 1, c.height).data.some(Boolean))(document.querySelector(".chart canvas"))`)
	v.until(`(([a, b]) => b.getBoundingClientRect().top > a.getBoundingClientRect().bottom)(document.querySelectorAll(".chart"))`)
	v.pictures("young")

	v.clicks("Resize…")
	v.until(`document.activeElement.name === "limit"`)
	v.does(chromedp.KeyEvent("12\r"))
	v.sees("9 of 12 free.")

	v.clicks("Edit…")
	v.types("ttl", "45s")
	s.stop()
	v.clicks("Save the settings")
	v.sees("The server did not answer, so the change may not have been saved.")
	v.until(`document.querySelector("[name=ttl]").value === "45s"`)
	v.until(`document.querySelector(".refused").getBoundingClientRect().bottom < document.querySelector("dialog").getBoundingClientRect().bottom`)
}

func TestAnEmptyConsoleCopiesOverPlainHTTPAndLeadsToTheManual(t *testing.T) {
	t.Parallel()
	s := serve(t, func(c *server.Config) { c.LocalOnly = false })
	url := strings.Replace(s.url, "127.0.0.1", hostName, 1)
	v := opens(t, url)
	v.sees("There is no semaphore yet", "New semaphore")
	v.until(`!navigator.clipboard`)
	v.does(chromedp.Focus(chromedp.CSS(".empty button")), chromedp.KeyEvent(kb.Enter)) // A click from a script may not copy.
	paste := command(input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: "keyDown", Commands: []string{"paste"}})
	v.does(chromedp.Focus(chromedp.CSS("#search")), paste)
	want := "permitd run backup --limit 1 --url " + url + " -- sleep 60"
	testenv.AwaitEqual(t, "the pasted text", want, func() string { return v.says(`document.querySelector("#search").value`) })
	v.clicks("Manual")
	v.sees("Next: Tutorial")
}

func TestTheFormMakesALockOrARateOrBoth(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := opens(t, s.url)
	for _, c := range []struct {
		name   string
		fields map[string]string
		want   []string
	}{
		{"lock", nil, []string{`"limit":1,`}},
		{"both", map[string]string{"limit": "3", "rate": "100/h,burst=10"}, []string{`"limit":3,`, `"requests":{"rate":"100/1h","burst":10}`}},
		{"quota", map[string]string{"quotas": "daily=5/day"}, []string{`"limit":1000000,`, `"quota":5`}},
		{"sms", map[string]string{"rate": "5/s"}, []string{`"limit":1000000,`, `"requests":{"rate":"5/1s"`}},
	} {
		v.clicks("Overview")
		v.clicks("New semaphore")
		v.unfolds("More settings")
		v.unfolds("Rates")
		v.types("name", c.name)
		for field, text := range c.fields {
			v.types(field, text)
		}
		v.clicks("Make the semaphore")
		v.sees("Semaphores / " + c.name)
		expectParts(t, s.asks("GET", "semaphores/"+c.name, ""), c.want...)
	}
	v.clicks("Resize…")
	v.sees("leaves the rate")
	v.until(`document.querySelector("[name=limit]").value === ""`)
	v.types("limit", "10")
	v.clicks("Resize it")
	v.sees("Saved, with warnings")
	v.clicks("Close")
	v.clicks("Events")
	v.sees("limit none → 10")
	v.showsNoLimitMax()
}

func TestEnforcingATemplateOfARateNamesWhoStaysUnlimited(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := opens(t, s.url)
	v.clicks("New template")
	v.types("pattern", "api/*")
	v.types("rate", "fast")
	v.clicks("Make the template")
	v.sees("Cannot read “fast”")
	v.pictures("new-template")
	v.types("rate", "100/24h")
	v.clicks("Make the template")
	v.sees("requests 100/24h")
	s.asks("PATCH", "templates/api%2F*", `{"observe_only":true}`)
	s.asks("PATCH", "semaphores/api%2Facme", `{"budgets":{"requests":{"rate":"5/24h"}}}`)
	v.sees("api/acme")
	v.clicks("api/*")
	v.clicks("Edit the template…")
	v.until(`document.querySelector("[name=limit]").value === ""`)
	v.clicksOn("[name=observe_only]")
	v.clicks("Save the template")
	v.until(`/Saved, with warnings.*api\/acme/s.test(document.querySelector("dialog").innerText)`)
	v.pictures("enforced-template")
	expectParts(t, s.asks("GET", "templates/api%2F*", ""), `"limit":1000000,`)
}
