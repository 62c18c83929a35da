package web

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// unfolds opens a closed group of the form.
func (v *view) unfolds(group string) {
	v.t.Helper()
	const closed = `document.querySelectorAll("dialog details:not([open]) > summary")`
	v.reaches(fmt.Sprintf(`[...%s].find(e => e.textContent === %q)`, closed, group))
}

// submits presses the button of a dialog, and waits until the dialog has closed.
func (v *view) submits(verb string) {
	v.t.Helper()
	v.clicks(verb)
	v.until(`!document.querySelector("dialog")`)
}

func TestSavingAnUntouchedFormChangesNothing(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "templates/job-*", `{"budgets":{"requests":{"rate":"5/s"}}}`)
	s.asks("POST", "semaphores/job-1/acquire", "ttl=1h")
	s.asks("PUT", "semaphores/lock", `{"limit":1,"paused":true,"pause_reason":"repairs"}`)
	s.asks("PUT", "semaphores/pool", `{"slots":["a","b"],"disabled_slots":["b"],"max_waiters":5}`)
	s.asks("PUT", "semaphores/llm", `{"limit":9,"observe_only":true,"share_by":"tenant","share_overrides":{"acme":5},
		"budgets":{"daily":{"quota":500,"per":"day"}},"share_budgets":{"*":{"tokens":{"rate":"1M/1h"}},"ops":{}}}`)
	changes := func() int { return strings.Count(s.asks("GET", "events", ""), `"rev":`) }
	before := changes()

	v := opens(t, s.url+"/#/?template=job-*")
	v.clicks("Edit the template…")
	v.submits("Save the template")
	for name, open := range map[string][]string{
		"job-1": {"Rates"},
		"lock":  {"Leases"},
		"pool":  {"Leases", "Queue", "Slots"},
		"llm":   {"Leases", "Rates", "Tenants"},
	} {
		v.does(chromedp.Navigate(s.url + "/#/semaphores/" + name))
		v.sees("Semaphores / " + name)
		v.clicks("Edit…")
		v.reads("dialog details[open] > summary", open...)
		v.submits("Save the settings")
	}
	if got := changes(); got != before || before == 0 {
		t.Errorf("got %d changes, want the %d of the setup: %s", got, before, s.asks("GET", "events", ""))
	}
	expectParts(t, s.asks("GET", "semaphores/job-1", ""), `"template":"job-*"`)
}

func TestAnEditKeepsClosedGroupsAndTheCheckbox(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/db", `{"limit":3,"ttl":"45s","observe_only":true}`)
	v := opens(t, s.url+"/#/semaphores/db")
	v.clicks("Edit…")
	v.types("hold_max", "2h")
	v.pictures("edit")
	v.clicksOn("dialog details[open] > summary")
	v.unfolds("Queue")
	v.types("max_waiters", "7")
	v.submits("Save the settings")
	expectParts(t, s.asks("GET", "semaphores/db", ""),
		`"limit":3,`, `"ttl":"45s"`, `"hold_max":"2h"`, `"max_waiters":7`, `"observe_only":true`)
}

func TestAConflictIsExplainedWithoutHeaders(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/db", "limit=3")
	s.asks("PUT", "templates/job-*", "limit=3")
	v := opens(t, s.url)
	for _, c := range []struct{ kind, field, name string }{
		{"semaphore", "name", "db"},
		{"template", "pattern", "job-*"},
	} {
		v.clicks("New " + c.kind)
		v.types(c.field, c.name)
		v.clicks("Make the " + c.kind)
		v.reads(".refused", c.name+" exists already. Choose another name, or cancel and edit it.")
		v.submits("Cancel")
	}
	v.clicks("db")
	v.clicks("Edit…")
	v.types("ttl", "45s")
	s.asks("PATCH", "semaphores/db", "limit=4")
	v.clicks("Save the settings")
	v.reads(".refused", "Somebody has changed or deleted db meanwhile. Cancel, and start again.")
	expectParts(t, s.asks("GET", "semaphores/db", ""), `"limit":4,`, `"ttl":"30s"`)
}

func TestBreakingInsteadOfRevokingKeepsTheReason(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("POST", "semaphores/db/acquire", "limit=1&ttl=1h")
	v := opens(t, s.url+"/#/semaphores/db")
	v.clicks("Revoke…")
	v.types("reason", "it hangs")
	v.clicks("Break it at once instead…")
	v.submits("Break the lease")
	expectParts(t, s.asks("GET", "events", ""), `"lease_broken"`, `"reason":"it hangs"`)
}

// The browser reports that a dialog has closed only with its next frame, which is late on a busy machine.
func TestADialogThatIsOpenedAgainAtOnceStaysOpenAndStartsAnew(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("POST", "semaphores/db/acquire", "limit=1&ttl=1h")
	v := opens(t, s.url+"/#/semaphores/db")
	v.clicks("Revoke…")
	v.types("reason", "it hangs")
	v.does(chromedp.Evaluate[chromedp.Void](`
		document.querySelector("dialog").addEventListener("close", () => window.closeReported = true)
		document.querySelector("dialog").close()
		Array.from(document.querySelectorAll("button")).find(b => b.textContent.trim() === "Revoke…").click()`))
	v.until(`window.closeReported && document.querySelector("dialog[open] [name=reason]").value === ""`)
}
