package pagetests

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// showsWhole waits until a table has a text, and nothing covers or clips its last letter.
func (v *browserTab) showsWhole(text string) {
	v.t.Helper()
	v.waitUntil(fmt.Sprintf(`[...document.querySelectorAll("td bdi")].filter(e => e.textContent === %q).some(e => {
		e.scrollIntoView({block: "center"})
		const last = new Range()
		last.selectNodeContents(e.firstChild)
		last.setStart(e.firstChild, e.firstChild.length - 1)
		const {x, y, width, height} = last.getBoundingClientRect()
		return document.elementFromPoint(x + width / 2, y + height / 2) === e
	})`, text))
}

// Realistic long names must be shown whole on each page at each width. A name of 200 letters must not widen the page.
func TestNamesAndReasonsAreShortenedOnlyIfTheyDoNotFit(t *testing.T) {
	t.Parallel()
	const (
		north  = "deploy-payments-north-production-api"
		south  = "deploy-payments-south-production-api"
		long   = "production/payments-service/eu-west-1/postgres-primary-connections-2"
		holder = "payments-worker-production-7c9f8d6b5-x2kqz"
		reason = "the database is being moved"
	)
	endless := strings.Repeat("W", 200)
	s := serve(t)
	for _, name := range []string{north, south, endless} {
		s.mustRequest("PUT", "semaphores/"+name, "limit=1&share_by=tenant")
		s.mustRequest("POST", "semaphores/"+name+"/acquire",
			"ttl=1h&attr.tenant=acme-international-holdings&holder="+holder)
	}
	s.mustRequest("PATCH", "semaphores/"+north, `{"paused":true,"pause_reason":"`+reason+`"}`)
	s.enqueueWaiters("semaphores/"+north+"/acquire", "wait=10m&holder="+endless[:128])
	s.mustRequest("PUT", "semaphores/"+url.PathEscape(long), "limit=1")
	v := openTab(t, s.url)
	for _, page := range []struct {
		name, path string
		whole      []string
	}{
		{"events", "events", []string{north, south, "reason for the pause: " + reason}},
		{"leases", "leases", []string{north, south, holder}},
		{"semaphore", "semaphores/" + north, []string{holder}},
		{"history", "semaphores/" + north + "?view=history", []string{holder}},
		{"overview", "", []string{north, south, long}},
	} {
		v.runActions(chromedp.Navigate(s.url + "/#/" + page.path))
		for _, width := range []int64{390, 800, 1120, 1280} {
			v.runActions(size(width))
			for _, text := range page.whole {
				v.showsWhole(text)
			}
			if got := v.evalNumber("document.documentElement.scrollWidth"); got > float64(width) {
				t.Errorf("%s is %v px wide, want at most %d", page.name, got, width)
			}
			v.screenshot(fmt.Sprintf("names-%s-%d.png", page.name, width))
		}
	}

	// A shortened name shows whole as a tooltip.
	const shortened = `document.querySelector("td a[href$=WWW] bdi")`
	const box = shortened + ".getBoundingClientRect()"
	v.runActions(chromedp.MouseEvent(chromedp.MouseMoved, v.evalNumber(box+".x")+5, v.evalNumber(box+".y")+5))
	v.waitUntil(fmt.Sprintf("%s.title === %q", shortened, endless))
}

func TestThePodNamesOfHoldersAndWaitersTakeOneLineInAWideWindow(t *testing.T) {
	t.Parallel()
	const pod = "payments-worker-prod-7c9f8d6b5-x2kqz"
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", `{"slots":["red"],"budgets":{"tokens":{"quota":9000,"per":"day"}}}`)
	s.mustRequest("POST", "semaphores/db/acquire", "ttl=1h&holder="+pod)
	s.enqueueWaiters("semaphores/db/acquire", "wait=10m&holder="+pod)

	v := openTab(t, s.url+"/#/semaphores/db")

	for _, table := range []string{"Holders", "Queue", "Slots"} {
		name := "[aria-label=" + table + "] :is(button, .slot-holder) bdi"
		v.waitForElementTexts(name, pod)
		if got := v.evalNumber(fmt.Sprintf("document.querySelector(%q).offsetHeight", name)); got > 30 {
			t.Errorf("%s: got a name that is %v px high, want one line", table, got)
		}
	}
	v.waitForText("of 9,000 left", "9,000 each day")
	v.pictures("pods")
}
