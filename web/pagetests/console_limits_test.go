package pagetests

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"

	"github.com/chromedp/chromedp"
)

// These tests use the console's pages for budgets, slots, tenants and templates. s is a server, and v is a browser tab.
// v.pictures checks the page's accessibility and width. Requests that must be refused are sent with the tab's fetch,
// because s.mustRequest expects success.

// llm has a waiter that lacks tokens, staging has one slot held and one disabled, and the template cust-* has 1,100
// semaphores. zzz is stalled by a lease that never expires, and must be noticed although it sorts last.
func TestAnOperatorSeesAndChangesBudgetsSlotsAndTemplates(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm",
		`{"limit":50,"share_by":"tenant","share_max":10,"share_overrides":{"acme":25},
		"budgets":{"requests":{"rate":"500/1m","burst":20},"tokens":{"rate":"2000000/24h"}}}`)
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&holder=summary-7&attr.tenant=acme&cost.tokens=1500000")
	s.enqueueWaiters("semaphores/llm/acquire", "wait=10m&holder=chat-2&attr.tenant=beta&cost.tokens=900000")
	s.mustRequest("PUT", "semaphores/staging", `{"slots":["staging-a","staging-b"],"disabled_slots":["staging-b"]}`)
	s.enqueueWaiters("semaphores/staging/hold", "holder=pr-17&ttl=1h")
	s.mustRequest("PUT", "templates/cust-*", "limit=3")
	for i := range 1100 {
		s.mustRequest("POST", fmt.Sprintf("semaphores/cust-%04d/acquire", i), "ttl=1h")
	}
	s.mustRequest("PUT", "semaphores/zzz", "limit=1&ttl=1s")
	s.mustRequest("POST", "semaphores/zzz/acquire", "ttl=0")
	s.enqueueWaiters("semaphores/zzz/acquire", "wait=10m")

	v := openTab(t, s.url)
	v.waitForText("1,103 in all", "1,100 semaphores are grouped", "stalled", "See who holds it")
	v.waitForText("for the budget tokens to refill. The next grant is in about 4 h")
	v.pictures("templates")

	// The template's semaphores come in pages, and follow its new limit.
	v.click("cust-*")
	v.waitForText("1–60 of 1,100")
	v.click("Next")
	v.waitForText("61–120 of 1,100", "cust-0060")
	v.click("Edit the template…")
	v.typeInto("limit", "7")
	v.click("Save the template")
	v.waitForText("1 of 7")

	// Removing the budget tokens lets the waiter through, and keeps the other settings.
	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/llm"))
	v.waitForText("The first waits for the budget tokens to refill.", "Throttled.",
		"not the order of service", "1 of 25", "2M/24h")
	v.pictures("budgets")
	v.click("Edit…")
	v.typeInto("budgets", "requests=9/1s,burst=3")
	v.click("Save the settings")
	v.waitForText("Nobody waits.", "of the budget tokens; that is forgotten")
	v.click("Close")
	const want = `"budgets":{"requests":{"rate":"9/1s","burst":3}},"share_overrides":{"acme":25}`
	if now := s.mustRequest("GET", "semaphores/llm", ""); !strings.Contains(now, want) {
		t.Errorf("the saved semaphore is %s, want it to contain %s", now, want)
	}

	// The operator revokes the lease of one slot, and enables the other.
	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/staging"))
	v.waitForText("The leases renew while their holders are connected.", "renews", "disabled")
	v.clickSelector(`[aria-label="Revoke the lease of pr-17"]`)
	v.typeInto("reason", "needed for a release")
	v.click("Revoke the lease")
	v.waitForText("Full.", "revoked", "at the latest", "Break…")
	v.pictures("slots")
	v.clickSelector(`[aria-label="Enable staging-b"]`)
	v.click("Enable the slot")
	v.waitForText("1 of 2 free.")
}

// acme and beta spend 1.2M of the 2M common tokens, so that a request of ops for 2M is refused.
func TestAnOperatorSeesWhoIsThrottledAndRefills(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"share_by":"tenant",
		"share_budgets":{"*":{"tokens":{"rate":"1M/2400h"}},"ops":{}},
		"budgets":{"tokens":{"rate":"2M/24h","debt_max":9000000},
			"daily":{"quota":500000000,"per":"day","zone":"America/Los_Angeles","counts":"tokens"}}}`)
	s.mustRequest("POST", "semaphores/llm/consume", "attr.tenant=acme&cost.tokens=900000")
	s.mustRequest("POST", "semaphores/llm/consume", "attr.tenant=beta&cost.tokens=300000")
	s.mustRequest("POST", "semaphores/llm/acquire", "attr.tenant=beta&cost.tokens=5000&ttl=1h&holder=chat-2")

	v := openTab(t, s.url+"/#/semaphores/llm")
	v.evalText(`String(fetch("v1/semaphores/llm/consume?attr.tenant=ops&cost.tokens=2000000", {method: "POST"}))`)
	v.waitForText("Throttled.", "refused in the last minute: the budget tokens was short", "500M each day",
		"900K daily\n900K tokens", "695K of 1M tokens", "100K of 1M tokens")
	// The charts show grants, permits in use, and the two budgets.
	v.waitUntil(`document.querySelectorAll(".chart").length === 4`)
	v.pictures("quotas")
	v.click("Refill…")
	v.click("Refill the budgets")
	v.waitUntil(`document.querySelector("[aria-label=Budgets] [title='2,000,000']").innerText === "2M"`)

	// The form adds a quota x, and a rate x for the tenant a:b, which keeps the tokens that each tenant has.
	// The other budgets keep all their settings.
	v.click("Edit…")
	v.pictures("form")
	v.typeInto("quotas", v.evalText(`document.querySelector("[name=quotas]").value`)+"\nx=5/hour")
	v.typeInto("share_budgets", v.evalText(`document.querySelector("[name=share_budgets]").value`)+"\na:b:x=1k/s")
	v.click("Save the settings")
	v.waitForText("5 each hour", "Each tenant: tokens 1M/2400h. a:b: tokens 1M/2400h, x 1,000/s. ops: none.")
	v.waitUntil(`!document.querySelector("dialog[open]")`)

	// Removing that copy forgets what the tenant has used of it, so the console warns.
	v.click("Edit…")
	v.typeInto("share_budgets",
		v.evalText(`document.querySelector("[name=share_budgets]").value.replace(/\na:b:tokens=.*/, "")`))
	v.click("Save the settings")
	v.waitForText("Each tenant: tokens 1M/2400h. a:b: x 1,000/s. ops: none.",
		"Saved, with warnings", "may have used some of the budget tokens; that is forgotten")
	v.click("Close")
	const want = `"zone":"America/Los_Angeles","counts":"tokens"},"tokens":{"rate":"2000000/24h","debt_max":9000000}`
	if now := s.mustRequest("GET", "semaphores/llm", ""); !strings.Contains(now, want) {
		t.Errorf("the saved semaphore is %s, want it to contain %s", now, want)
	}

	// The overview also shows the rate of a template.
	s.mustRequest("PUT", "templates/key%2F*", `{"budgets":{"requests":{"rate":"100/1s"}}}`)
	v.click("Overview")
	v.waitForText("requests 100/s")
}

// Thirty tenants spend between 10 and 97 of their 100 tokens, which take a year each to refill.
func TestThePageOfARateLeadsWithItsGrantsAndFindsTheLowestTenants(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/api", `{"budgets":{"requests":{"rate":"600/1m"}},"share_by":"tenant",
		"share_budgets":{"*":{"tokens":{"rate":"1/366d","burst":100}}}}`)
	for i := range 30 {
		s.mustRequest("POST", "semaphores/api/consume",
			fmt.Sprintf("attr.tenant=customer-%d&cost.tokens=%d", i, 10+3*i))
	}
	v := openTab(t, s.url+"/#/semaphores/api")
	v.waitForText("Grants, last", "600/min", "the 10 that use the most of at least 30")
	const firstTenant = `document.querySelector("[aria-label=Tenants] tbody tr").innerText`
	v.waitUntil(`/customer-29\s+0 used\s+0\s+3 of 100 tokens/.test(` + firstTenant + `)`)
	const firstHeadings = `[...document.querySelectorAll("main h2")].map(h => h.innerText).slice(0, 3).join()`
	v.waitUntil(firstHeadings + `.match(/^Last \d+ \w+,Budgets,Tenants$/)`)
	v.waitUntil(`!/Holders|Queue/.test(document.querySelector("main").innerText)`)
	v.pictures("rate")
	v.click("Show more")
	v.waitForText("customer-0")
	v.typeInto("tenant", "customer-7")
	v.waitUntil(`document.querySelectorAll("[aria-label=Tenants] tbody tr").length === 1`)
	v.waitForText("69 of 100 tokens")
}

// A restore counts as data loss. Nobody knows what was spent since the backup, so the quota is emptied.
func TestAnOperatorSeesAQuotaThatALossOfDataHasEmptiedAndRefillsIt(t *testing.T) {
	t.Parallel()
	memory := quorum.NewMemory("memory")
	s := serveOn(t, []engine.Node{memory})
	s.mustRequest("PUT", "semaphores/api", `{"budgets":{"monthly":{"quota":1000,"per":"month"}}}`)
	s.stop()
	noPause := func(map[string]string) time.Duration { return 0 }
	restore := quorum.RestoreConfig{Nodes: s.nodes, Wait: noPause, Check: semaphore.CheckRecord}
	if _, err := quorum.Restore(t.Context(), restore); err != nil {
		t.Fatal(err)
	}
	s.start()

	v := openTab(t, s.url+"/")
	v.waitForText("quota emptied", "a quota stays empty until a refill")
	v.pictures("emptied")
	v.click("See the budgets")
	v.waitForText("A loss of data has emptied a quota.")
	v.click("Refill…")
	v.click("Refill the budgets")
	v.waitForText("1,000 of 1,000 monthly left")
	v.click("Events")
	v.waitForText("all budgets were emptied")
}

func TestThrottledAndPausedHaveDifferentIcons(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", `{"limit":1,"paused":true}`)
	s.mustRequest("PUT", "semaphores/sms", `{"budgets":{"requests":{"rate":"1/h"}}}`)
	s.mustRequest("POST", "semaphores/sms/consume", "")
	s.enqueueWaiters("semaphores/sms/acquire", "wait=10m")
	v := openTab(t, s.url+"/#/?sort=Name")
	v.waitForElementTexts("td .tag", "paused", "throttled")
	v.waitForElementTexts("td.use", "0 of 1 used", "1 of 1 used")
	v.waitUntil(`new Set([...document.querySelectorAll("td .tag path")].map(e => e.getAttribute("d"))).size === 2`)
	v.pictures("icons")
	v.runActions(size(1920))
	v.screenshot("icons-1920.png")
	v.click("sms")
	v.waitForElementTexts(".figures div:last-child dd", "0 of 1 requests left")
	v.waitForElementTexts("[aria-label=Budgets] td.at-2", "0 of 1 left")
	v.screenshot("sms-1920.png")
}

// A semaphore and a template only observe. Each has room for one request, and gets three.
func TestAnOperatorSeesWhatALimitWouldHoldBackAndEnforcesIt(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/exports", "limit=1&share_by=tenant&observe_only=true")
	s.mustRequest("PUT", "templates/sms-*",
		`{"budgets":{"messages":{"rate":"1/24h"}},"share_by":"tenant","observe_only":true}`)
	for range 3 {
		s.mustRequest("POST", "semaphores/exports/acquire", "ttl=1h&holder=nightly&attr.tenant=acme")
		s.mustRequest("POST", "semaphores/sms-beta/consume", "attr.tenant=initech")
	}
	v := openTab(t, s.url)
	v.waitForText("observing")
	v.click("sms-*")
	v.waitForText("It would have held back 2 of 3 requests: 2 for a budget of the semaphore.",
		"sms-beta", "may leave out idle names")
	v.waitForText("initech", "That count is for callers that do not wait.")
	v.pictures("observing-template")
	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/exports"))
	v.waitForText("Only observing.", "It would have held back 2 of 3 requests: 2 for the permits.", "over the limit")
	v.pictures("observing")

	// Once the limit is enforced, the next request is refused.
	v.click("Edit…")
	v.clickSelector("[name=observe_only]")
	v.click("Save the settings")
	v.waitForText("2 over the limit.", "is enforced from now on")
	v.evalText(`String(fetch("v1/semaphores/exports/acquire", {method: "POST"})
		.then(r => r.json()).then(a => answer = a))`)
	v.waitUntil(`answer.kind === "no_permit"`)
	v.click("Close")

	// Going back to observing gives a warning.
	v.click("Edit…")
	v.clickSelector("[name=observe_only]")
	v.click("Save the settings")
	v.waitForText("no longer enforced: the limit of 1")
	v.pictures("observing-warning")
}

func TestTheBarOfARateFillsAsTheRateIsSpent(t *testing.T) {
	t.Parallel()
	s := serve(t)
	for name, cost := range map[string]int{"fresh": 0, "quarter": 25, "spent": 100} {
		s.mustRequest("PUT", "semaphores/"+name, `{"budgets":{"tokens":{"rate":"1/366d","burst":100}}}`)
		s.mustRequest("POST", "semaphores/"+name+"/consume", fmt.Sprint("cost.tokens=", cost))
	}
	v := openTab(t, s.url+"/#/?sort=Name")
	v.waitForElementTexts("td.use", "0 of 100 used", "25 of 100 used", "100 of 100 used")
	got := v.evalText(`[...document.querySelectorAll(".rate .held")].map(bar => bar.getBBox().width).join()`)
	if want := "0,20,80"; got != want {
		t.Errorf("the bars are filled for %s of 80 px, want %s", got, want)
	}
	v.screenshot("spent.png")
}

// A program names the limit 2 and the rate 5/s for mail. An operator has slowed it down, so its worker waits.
func TestAnOperatorHandsASemaphoreBackToItsCallers(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const named = "limit=2&rate=5/s,burst=1&holder=worker"
	s.mustRequest("POST", "semaphores/mail/consume", named)
	s.mustRequest("PATCH", "semaphores/mail", `{"paused":true,"budgets":{"requests":{"rate":"1/100h"}}}`)
	s.enqueueWaiters("semaphores/mail/acquire", named+"&wait=10m&ttl=1h", named+"&wait=10m&ttl=1h")
	s.mustRequest("PUT", "semaphores/idle", "limit=3")

	v := openTab(t, s.url)
	v.waitForText("1/100h")
	v.pictures("rate-beside-limit")
	v.click("mail")
	v.click("Undeclare…")
	v.click("Undeclare it")
	v.waitForText("mail is paused; resume it first")
	v.click("Cancel")
	s.mustRequest("PATCH", "semaphores/mail", "paused=false")
	v.waitForText("The first waits for the rate limit.", "Rate\n1/100h", "Burst\n1", "Defined by\nan operator")
	v.pictures("declared")
	v.click("Undeclare…")
	v.pictures("undeclare")
	v.click("Undeclare it")
	v.waitForText("Full.", "Rate\n5/s", "Defined by\nits callers")

	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/idle"))
	v.waitForText("Defined by\nan operator")
	v.click("Undeclare…")
	v.click("Undeclare it")
	v.waitForText("idle keeps its limit and rate until a request names its own", "Defined by\nnobody")
	v.click("Close")
	v.pictures("ownerless")
}

// The operator has also lowered the limit, so the workers cannot adopt mail.
func TestTheConsoleSaysWhatTheWaitersOfAnUndeclaredSemaphoreName(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const named = "limit=4&rate=10/s,burst=1&holder=worker"
	s.mustRequest("PUT", "semaphores/mail", `{"limit":2,"budgets":{"requests":{"rate":"1/100h"}}}`)
	s.mustRequest("POST", "semaphores/mail/consume", named)
	s.enqueueWaiters("semaphores/mail/acquire", named+"&wait=10m&ttl=1h", named+"&wait=10m&ttl=1h")

	v := openTab(t, s.url)
	v.click("mail")
	v.click("Undeclare…")
	v.click("Undeclare it")
	v.waitForText("no request raises the limit or removes the rate; to let them adopt it, run")
	v.pictures("unadopted-warning")
	v.click("Close")

	v.waitForText("but its waiters name the limit 4 and the rate 10/1s,burst=1. To let them adopt it, " +
		"run permitd edit mail --limit=4 --rate=10/1s,burst=1, then permitd undeclare mail.")
	v.pictures("unadopted")
}
