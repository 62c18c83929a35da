package pagetests

import (
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

// chooseFilter picks an option of a select, as soon as that option is there.
func (v *browserTab) chooseFilter(name, value string) {
	v.t.Helper()
	v.waitUntil(fmt.Sprintf(`(e => {
		e.value = %q
		return e.selectedIndex >= 0 && e.dispatchEvent(new Event("change"))
	})(document.querySelector("select[name=%s]"))`, value, name))
}

func TestEventsAreFilteredBySemaphoreAndKind(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", "limit=1")
	s.mustRequest("PUT", "semaphores/db2", "limit=1")
	s.mustRequest("PATCH", "semaphores/db", "limit=2")
	s.mustRequest("PUT", "templates/deploy%2F*", "limit=1")
	v := openTab(t, s.url+"/#/events")

	v.chooseFilter("semaphore", "db")
	v.waitForElementTexts("td.name", "changed the semaphore", "made the semaphore")
	v.chooseFilter("type", "semaphore_declared")
	v.waitForElementTexts("td.policy", "db")
	v.runActions(chromedp.Reload())
	v.waitForElementTexts("option:checked", "db", "semaphore declared")
	v.chooseFilter("semaphore", "")
	v.waitForElementTexts("td.policy", "db2", "db")
	v.pictures("events")

	v.chooseFilter("semaphore", "deploy/*")
	v.waitForText("No event matches")
	v.chooseFilter("type", "")
	v.waitForElementTexts("td.name", "set the template deploy/*")
}

// A freeze pauses 57 semaphores. The events list 50 of them, and one more event counts the other 7.
func TestEventsCountTheChangesOfAFreezeThatAreNotListed(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/deploy%2F*", "limit=1")
	for n := range 57 {
		s.mustRequest("PUT", fmt.Sprintf("semaphores/deploy%%2F%d", n), "limit=1")
	}
	s.mustRequest("POST", "templates/deploy%2F*/pause-all", "reason=release")

	v := openTab(t, s.url+"/#/events?semaphore=deploy/*")

	v.waitForElementTexts("td.name",
		"changed 7 more names of deploy/*", "set the template deploy/*", "set the template deploy/*")
	v.waitForText("paused 7 more", "release")
	v.screenshot("events-of-a-freeze.png")
}

func TestEventsShowOneChangeALineInTheChosenTimeZone(t *testing.T) {
	t.Parallel()
	s := serve(t)
	module := readPage(t, "../../policies/guests/c/gold.wasm")
	version := fmt.Sprintf("%x", sha256.Sum256(module))
	s.mustRequest("PUT", "policies/gold", string(module))
	s.mustRequest("PUT", "semaphores/db", `{"limit":5,"paused":true,"pause_reason":"new disks, then a restart"}`)
	s.mustRequest("PATCH", "semaphores/db",
		`{"limit":8,"description":"orders, \"old\", none → all","policy":{"name":"gold","version":"`+version+`"}}`)

	v := openTab(t, s.url+"/#/events")

	v.waitForElementTexts("td.at-7 bdi",
		`description "orders, \"old\", none → all"`, "limit 5 → 8", "policy.name gold", "policy.version "+version[:8],
		"limit 5", "paused", "reason for the pause: new disks, then a restart")
	v.pictures("changes")

	// Tokyo has no summer time, so its clocks are always nine hours ahead.
	const hour = `Number(document.querySelector("td time").innerText.match(/(\d\d):/)[1])`
	tokyo := emulation.SetTimezoneOverrideParams{TimezoneID: "Asia/Tokyo"}
	v.runActions(command(emulation.SetTimezoneOverride, tokyo), chromedp.Reload())
	v.waitForText("limit 5 → 8")
	local := int(v.evalNumber(hour))
	v.clickSelector(".who")
	v.click("Times: Local")
	v.waitUntil(fmt.Sprint(hour, " === ", (local+24-9)%24))
}
