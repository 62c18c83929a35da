package pagetests

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests measure the console's layout in a browser tab. size sets the window's width, and 390 px is a phone.
// v.pictures checks accessibility and width. replay puts a proxy with fixed responses before the server, which are
// keyed by the path followed by the semaphore's name.

func TestThePageOfASemaphoreHasOneGrid(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"slots":["red","green"],"share_by":"tenant",
		"budgets":{"tokens":{"quota":9000,"per":"month"}},"share_budgets":{"*":{"tokens":{"rate":"500/1h"}}}}`)
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&holder=chat&attr.tenant=acme&cost.tokens=100")
	v := openTab(t, s.url+"/#/semaphores/llm")
	assertAligned := func(selector string) {
		t.Helper()
		const edges = `[...new Set([...document.querySelectorAll(%q)].map(e => e.getBoundingClientRect())
			.map(box => Math.round(box.left) + " to " + Math.round(box.right)))]`
		if found := fmt.Sprintf(edges, selector); v.evalNumber(found+".length") != 1 {
			t.Errorf("%s reach from %s px, want the same edges for all", selector, v.evalText(found+".join()"))
		}
	}
	v.waitForText("nobody waits", "Values as a table")
	assertAligned("main section")

	s.enqueueWaiters("semaphores/llm/acquire", "wait=10m&holder=batch&permits=2&attr.tenant=beta&cost.tokens=1")
	v.waitForText("batch")
	for _, width := range []int64{1280, 1920} {
		v.runActions(size(width))
		assertAligned("section > table")
		assertAligned("th.name")
		assertAligned(".compact th:nth-child(2)")
	}
	v.pictures("grid")
}

// The history has two samples of 5 s. The first is from 00:00, and each case gives the minute and second of the last.
func TestTheTitleOfTheChartsSaysHowMuchTimeTheyCover(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", "limit=1")
	for last, want := range map[string]string{
		"00:15": "Last 20 seconds", "01:05": "Last 70 seconds", "03:00": "Last 3 minutes", "14:55": "Last 15 minutes",
	} {
		history := `{"at":["2026-01-01T00:00:00Z","2026-01-01T00:` + last + `Z"],"limit":[1,1],"in_use":[0,1],
			"waiting":[0,0],"oldest_wait_ms":[0,0],"grants":[0,1],"refusals":[0,0],"denials":[0,0],
			"wait_p50_ms":[0,0],"wait_p99_ms":[0,0],"span_ms":[5000,5000]}`
		v := openTab(t, replay(t, s, map[string]string{"/v1/historydb": history})+"/#/semaphores/db")
		v.waitForElementTexts("section:has(figure) h2", want)
		v.close()
	}
}

func TestDurationsHaveLabelsOnAPhone(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("POST", "semaphores/db/acquire", "limit=1&ttl=1h&holder=export")
	s.enqueueWaiters("semaphores/db/acquire", "wait=10m&holder=report")
	v := openTab(t, s.url+"/#/semaphores/db")
	awaitLabel := func(table, label string) {
		t.Helper()
		rows := fmt.Sprintf(`document.querySelector("[aria-label=%s] tbody")?.innerText ?? ""`, table)
		testenv.AwaitText(t, label, func() string { return v.evalText(rows) })
		v.screenshot(v.evalText("document.title") + table + ".png")
	}
	v.runActions(size(390))
	awaitLabel("Holders", "held for ")
	awaitLabel("Queue", "waited ")
	v.click("Who held it before?")
	awaitLabel("Leases", "held for ")
	v.click("Leases")
	v.waitForText("1 in all")
	awaitLabel("Leases", "held for ")
}

func TestAWidePageIsCentredAndItsFiguresAreLegible(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"limit":16,"budgets":{"tokens":{"quota":50000000,"per":"month"}}}`)
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&permits=12&cost.tokens=820000")
	v := openTab(t, s.url+"/#/semaphores/llm")

	v.runActions(size(1920))

	v.waitForText("49.2M of 50M left", "1 lease holds")
	v.screenshot("wide.png")
	if got := v.evalNumber(`document.querySelector("main section").getBoundingClientRect().left`); got != 260 {
		t.Errorf("the content of 1400 px begins at %v px, want 260", got)
	}
	v.waitForElementTexts(".numbers span:not(:empty)", "0", "2", "4", "6", "8", "10", "12", "14")
}

func TestAPhoneShowsWhenEachLeaseEnds(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", `{"limit":16,"ttl_max":"100h"}`)
	s.mustRequest("POST", "semaphores/db/acquire", "ttl=72h30m&holder=export")
	s.mustRequest("POST", "semaphores/db/acquire", "ttl=0&holder=migration")
	for name, page := range map[string]string{"holders": "/#/semaphores/db", "leases": "/#/leases"} {
		v := openTab(t, s.url+page)
		v.runActions(size(390))
		v.waitForText("ends in 3 d 0 h", "never expires")
		v.pictures(name)
	}
}

// A sparkline has 96 px for 15 minutes, so two minutes take its last 13 px.
func TestASparklineLeavesTheUnknownTimeEmpty(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("POST", "semaphores/db/acquire", "limit=4&ttl=1h")
	const twoMinutes = `"recent":{"limit":[4,4,4,4],"in_use":[1,3,2,1],"grants":[1,2,0,0],
		"span_ms":[30000,30000,30000,30000]}`
	overview := s.mustRequest("GET", "overview", "")
	overview = regexp.MustCompile(`"recent":\{.*?\}`).ReplaceAllString(overview, twoMinutes)

	v := openTab(t, replay(t, s, map[string]string{"/v1/overview": overview}))

	const extents = `[...document.querySelectorAll(".spark path")].map(path => path.getBBox())
		.map(box => Math.round(box.x) + "-" + Math.round(box.x + box.width)).join(" ")`
	testenv.AwaitEqual(t, "the area, the line and the limit", "83-96 83-96 83-96", func() string {
		return v.evalText(extents)
	})
	v.runActions(size(1920))
	v.screenshot("sparkline.png")
}

// inSight returns the condition that an element of the dialog is within the window, and that nothing covers its middle.
func inSight(selector string) string {
	const condition = `(e => {
		const {x, y, width, height, bottom} = e.getBoundingClientRect()
		return y >= 0 && bottom <= innerHeight && e.contains(document.elementFromPoint(x + width / 2, y + height / 2))
	})(document.querySelector(%q))`
	return fmt.Sprintf(condition, "dialog "+selector)
}

// The callers of mail name a limit and a rate. That opens two groups of settings, which do not fit into the window.
func TestEditShowsSaveAndItsConsequenceWithoutScrolling(t *testing.T) {
	t.Parallel()
	const consequence = "Saving a change takes mail from its callers."
	s := serve(t)
	s.mustRequest("POST", "semaphores/mail/acquire", "limit=2&rate=5/s&ttl=1h")
	v := openTab(t, s.url+"/#/semaphores/mail")

	for _, screen := range [][2]int64{{1280, 900}, {390, 700}} {
		v.runActions(window(screen[0], screen[1]))
		v.click("Edit…")
		v.waitUntil(inSight("footer .main"))
		v.waitForText(consequence)
		v.waitUntil(inSight("h2 + p"))
		v.screenshot(fmt.Sprintf("edit-%dx%d.png", screen[0], screen[1]))

		// The buttons must not cover the field that has the focus, or the error at the end of the form.
		v.typeInto("backoff_max", "soon")
		v.waitUntil(inSight("[name=backoff_max]"))
		v.click("Save the settings")
		v.waitUntil(inSight(".refused"))
		v.screenshot(fmt.Sprintf("edit-refused-%dx%d.png", screen[0], screen[1]))

		// An error with the same text must come into sight again.
		v.evalText(`document.querySelector("dialog h2").scrollIntoView(), ""`)
		v.waitUntil("!" + inSight(".refused"))
		v.click("Save the settings")
		v.waitUntil(inSight(".refused"))
		v.click("Cancel")
	}

	v.click("Edit…")
	v.pictures("edit")
	v.typeInto("description", "Outgoing mail")
	v.submitDialog("Save the settings")
	v.waitForText("Defined by\nan operator")
	v.click("Edit…")
	v.waitForText("Save the settings")
	if got := v.evalText(`document.querySelector("dialog").innerText`); strings.Contains(got, consequence) {
		t.Errorf("for a declared semaphore, got the dialog %q, want it without %q", got, consequence)
	}
}
