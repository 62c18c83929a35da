package pagetests

import (
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// The operator writes the longer period first. The page and the stored budgets begin with the shorter one.
func TestAnOperatorCreatesAndReadsAListOfRates(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("POST", "semaphores/sms/consume", "rate=2/h;50/day")

	v := openTab(t, s.url+"/#/semaphores/sms")
	v.waitForText("requests 2/h; 50/24h", "1 of 2 requests left", "requests2")

	v.runActions(chromedp.Navigate(s.url + "/#/"))
	v.click("New semaphore")
	v.typeInto("name", "api")
	v.typeInto("limit", "4")
	v.typeInto("rate", "1000/day,burst=50; 10/min")
	v.click("Make the semaphore")
	v.waitForText("10/min; 1,000/24h", "10; 50")
	const want = `"budgets":{"requests":{"rate":"10/1m"},"requests2":{"rate":"1000/24h","burst":50,"counts":"requests"}}`
	if got := s.mustRequest("GET", "semaphores/api", ""); !strings.Contains(got, want) {
		t.Errorf("the saved semaphore is %s, want it to contain %s", got, want)
	}
}

// The operator has set only a rate for report, and only a limit for sms. Requests add the other half of each.
func TestTheConsoleShowsAdditionsAndNeverSavesThem(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/report", `{"budgets":{"requests":{"rate":"90/1h"}}}`)
	s.mustRequest("POST", "semaphores/report/acquire", "limit=7&ttl=1h")
	s.mustRequest("PUT", "semaphores/sms", "limit=4")
	s.mustRequest("POST", "semaphores/sms/consume", "rate=3/h;50/day")

	v := openTab(t, s.url)
	v.waitForText("1 of 7", "3/h; 50/24h")

	for name, want := range map[string]struct {
		shown []string
		saved string
	}{
		"report": {[]string{"6 of 7 free", "the limit 7"}, `"named":{"limit":7}`},
		"sms":    {[]string{"the rate 3/1h;50/24h", "2 of 3 left", "49 of 50 left"}, `"named":{"rate":"3/1h;50/24h"}`},
	} {
		v.runActions(chromedp.Navigate(s.url + "/#/semaphores/" + name))
		v.waitForText(want.shown...)
		v.pictures("additions-" + name)
		v.click("Edit…")
		v.waitForText("What requests have named is no part of these settings.")
		v.typeInto("description", "edited "+name)
		v.click("Save the settings")
		v.waitForText("edited " + name)

		// A saved limit or rate would have overridden the addition.
		if got := s.mustRequest("GET", "semaphores/"+name, ""); !strings.Contains(got, want.saved) {
			t.Errorf("the saved semaphore is %s, want it to contain %s", got, want.saved)
		}
	}
}
