package pagetests

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/permitd/permitd/engine/testenv"
)

// expandGroup opens a closed group of the form.
func (v *browserTab) expandGroup(group string) {
	v.t.Helper()
	const closed = `document.querySelectorAll("dialog details:not([open]) > summary")`
	v.reaches(fmt.Sprintf(`[...%s].find(e => e.textContent === %q)`, closed, group))
}

// submitDialog presses the button of a dialog, and waits until the dialog has closed.
func (v *browserTab) submitDialog(verb string) {
	v.t.Helper()
	v.click(verb)
	v.waitUntil(`!document.querySelector("dialog")`)
}

// loseAnswer lets the next request for which a condition on url and request holds reach the server, and then fail.
func (v *browserTab) loseAnswer(condition string) {
	v.t.Helper()
	v.waitUntil(`(send => window.fetch = async (url, request) => {
		const answer = await send(url, request)
		if (!(` + condition + `)) return answer
		window.fetch = send
		throw new Error("lost")
	})(fetch)`)
}

// cancelDialogs cancels a dialog, and those that it was opened from.
func (v *browserTab) cancelDialogs() {
	v.t.Helper()
	v.waitUntil(`(cancel => cancel ? cancel.click() : true)(document.querySelector("dialog footer button"))`)
}

// Each form opens the groups that its semaphore uses. Saving it must add no event and say so, and job-1 must keep its
// template.
func TestSavingAnUntouchedFormChangesNothing(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/job-*", `{"budgets":{"requests":{"rate":"5/s"}}}`)
	s.mustRequest("POST", "semaphores/job-1/acquire", "ttl=1h")
	s.mustRequest("PUT", "semaphores/lock", `{"limit":1,"paused":true,"pause_reason":"repairs"}`)
	s.mustRequest("PUT", "semaphores/pool", `{"slots":["a","b"],"disabled_slots":["b"],"max_waiters":5}`)
	s.mustRequest("PUT", "semaphores/llm",
		`{"limit":9,"observe_only":true,"share_by":"tenant","share_overrides":{"acme":5},
		"budgets":{"daily":{"quota":500,"per":"day"}},"share_budgets":{"*":{"tokens":{"rate":"1M/1h"}},"ops":{}}}`)
	changes := func() int { return strings.Count(s.mustRequest("GET", "events", ""), `"rev":`) }
	before := changes()

	v := openTab(t, s.url+"/#/?template=job-*")
	changesNothing := func(verb string) {
		t.Helper()
		v.click(verb)
		v.waitForElementTexts("dialog h2", "Nothing was changed")
		v.submitDialog("Close")
	}
	v.click("Edit the template…")
	changesNothing("Save the template")
	for name, open := range map[string][]string{
		"job-1": {"Rates"},
		"lock":  {"Leases"},
		"pool":  {"Leases", "Queue", "Slots"},
		"llm":   {"Leases", "Rates", "Tenants"},
	} {
		v.runActions(chromedp.Navigate(s.url + "/#/semaphores/" + name))
		v.waitForText("Semaphores / " + name)
		v.click("Edit…")
		v.waitForElementTexts("dialog details[open] > summary", open...)
		changesNothing("Save the settings")
	}
	if got := changes(); got != before || before == 0 {
		t.Errorf("got %d changes, want the %d of the setup: %s", got, before, s.mustRequest("GET", "events", ""))
	}
	expectParts(t, s.mustRequest("GET", "semaphores/job-1", ""), `"template":"job-*"`)

	// Only the server knows that these changes are none.
	v.visit("/semaphores/lock")
	v.waitForText("Semaphores / lock")
	v.openDialog("Edit…")
	v.fillField("ttl", "30000ms")
	changesNothing("Save the settings")
	v.openDialog("Resize…")
	changesNothing("Resize it")
}

func TestALimitThatContradictsTheSlotsIsRefused(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/job-*", `{"slots":["a","b"]}`)
	v := openTab(t, s.url+"/#/?template=job-*")
	v.openDialog("Edit the template…")

	v.fillField("limit", "5")
	v.click("Save the template")
	v.waitForText("is the number of named slots, 2")

	// An untouched limit follows the slots.
	v.fillField("limit", "2")
	v.fillField("slots", "a,b,c")
	v.submitDialog("Save the template")
	expectParts(t, s.mustRequest("GET", "templates/job-*", ""), `"limit":3`)
}

// The form writes the rate otherwise than the server, and its lines cannot show the space in a tenant's name.
func TestAnEditOfOneBudgetKeepsEverythingElse(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"limit":9,"paused":true,"pause_reason":"repairs","description":"one\ntwo",
		"share_by":"tenant","priority_step":"7s","share_budgets":{" acme":{"rows":{"rate":"0.7/s"}},"ops":{}},
		"budgets":{"requests":{"rate":"1.5/s"},"daily":{"quota":500,"per":"day","counts":"requests"}},
		"policy":[{"name":"builtin:size","config":"rows 1"},{"name":"builtin:size","config":"files 2\n"}],
		"shadow":{"name":"builtin:size","config":"rows 3"}}`)
	definition := func() string {
		var answer struct{ Definition json.RawMessage }
		testenv.NoError(t, json.Unmarshal([]byte(s.mustRequest("GET", "semaphores/llm", "")), &answer))
		return string(answer.Definition)
	}
	v := openTab(t, s.url+"/#/semaphores/llm")
	v.openDialog("Edit…")
	v.fillField("quotas", "daily=600/day,counts=requests")
	s.mustRequest("PATCH", "semaphores/llm", `{"budgets":{"requests":{"rate":"2.5/s"}}}`)
	want := strings.Replace(definition(), `"quota":500`, `"quota":600`, 1)

	v.click("Save the settings")
	v.waitForElementTexts(".refusal li", "budgets.requests.rate: 1.5/1s → 2.5/1s")
	v.clickSelector(".refusal input")
	v.click("Save the settings")
	v.waitForText("Saved, with warnings")

	if got := definition(); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	expectParts(t, s.mustRequest("GET", "semaphores/llm", ""), `"reason":"repairs"`)
}

func TestAnEditKeepsClosedGroupsTheCheckboxAndLineBreaks(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", `{"limit":3,"ttl":"45s","observe_only":true,"description":"one\ntwo"}`)
	v := openTab(t, s.url+"/#/semaphores/db")
	v.click("Edit…")
	v.typeInto("hold_max", "2h")
	v.pictures("edit")
	v.clickSelector("dialog details[open] > summary") // This closes the edited group.
	v.expandGroup("Queue")
	v.typeInto("max_waiters", "7")
	v.submitDialog("Save the settings")
	expectParts(t, s.mustRequest("GET", "semaphores/db", ""),
		`"limit":3,`, `"ttl":"45s"`, `"hold_max":"2h"`, `"max_waiters":7`, `"observe_only":true`, `"one\ntwo"`)
}

func TestOnlyCancelDiscardsWhatWasTyped(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", "limit=3")
	v := openTab(t, s.url)
	v.click("db")
	v.openDialog("Edit…")
	v.typeInto("ttl", "45s")
	const stays = `document.querySelectorAll("dialog[open]").length === 1 && location.hash === "#/semaphores/db"`

	v.click("Delete this semaphore…")
	v.waitForText("Delete db?")
	v.look("above-edit")
	v.click("Cancel")
	v.waitUntil(stays)
	v.runActions(chromedp.KeyEvent(kb.Escape), chromedp.KeyEvent(kb.Escape), chromedp.KeyEvent(kb.Escape))
	v.waitForText("To discard what you have entered, press Cancel.")
	v.look("escape")
	v.waitUntil(`!addEventListener("hashchange", () => window.wentBack = true) && !history.back()`)
	v.waitUntil("window.wentBack && " + stays)
	v.awaitField("ttl", "45s")
	v.submitDialog("Cancel")

	// Esc closes a dialog without a typed text, even while its change is under way. A failure is still shown.
	v.holdRequests(`request.method === "PATCH"`)
	v.openDialog("Pause grants")
	v.clickSelector("dialog .main")
	v.waitUntil("window.resume")
	v.runActions(chromedp.KeyEvent(kb.Escape))
	v.waitUntil(`!document.querySelector("dialog")`)
	s.mustRequest("DELETE", "semaphores/db", "")
	v.waitUntil("!resume()")
	v.waitForText("Your change has failed", "You closed “Pause grants of db?”")
	v.look("late-failure")

	v.waitUntil("!history.back()")
	v.waitUntil(`!document.querySelector("dialog") && document.title.startsWith("Overview")`)
}

func TestTheLimitAndTheRateOfASemaphoreCanBeRemoved(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/mail", `{"limit":3,"budgets":{"requests":{"rate":"1.5/s"}}}`)
	v := openTab(t, s.url+"/#/semaphores/mail")

	v.openDialog("Resize…")
	v.fillField("limit", "")
	v.waitForText("This removes the limit.")
	v.look("no-limit")
	v.submitDialog("Resize it")
	v.waitForText("requests 1.5/s")

	v.openDialog("Edit…")
	v.awaitField("budgets", "requests=1.5/1s")
	v.fillField("budgets", "")
	v.waitForText("every request will be granted")
	v.look("no-rate")
	v.click("Save the settings")
	v.waitForText("mail has neither a budget nor a limit left", "Nothing limits it.")
	v.submitDialog("Close")
	v.showsNoLimitMax()
	v.look("unlimited")
	for page, text := range map[string]string{"/": "no limit", "/events": "1.5/1s"} {
		v.visit(page)
		v.waitForText(text)
		v.showsNoLimitMax()
		v.look("unlimited" + strings.ReplaceAll(page, "/", "-"))
	}
}

func TestAnEditOfACustomerKeepsItsOtherBudgetsAndTheEndOfItsTrial(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/api-*", `{"observe_only":true,"share_by":"tenant","share_budgets":{"*":{
		"calls":{"rate":"5/1m"},"daily":{"quota":10,"per":"day","zone":"Asia/Tokyo","counts":"calls"}}}}`)
	v := openTab(t, s.url+"/#/semaphores/api-eu")
	v.click("Edit…")
	v.waitUntil(`document.querySelector("[name=share_quotas]").value += "\nacme:daily=50/day"`)
	v.submitDialog("Save the settings")
	expectParts(t, s.mustRequest("GET", "semaphores/api-eu", ""), `"trial_of":"api-*"`,
		`"acme":{"calls":{"rate":"5/1m"},"daily":{"rate":"","quota":50,"per":"day","zone":"Asia/Tokyo","counts":"calls"}}`)
}

func TestANameThatIsTakenIsExplainedWithoutHeaders(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", "limit=3")
	s.mustRequest("PUT", "templates/job-*", "limit=3")
	v := openTab(t, s.url)
	for _, c := range []struct{ kind, field, name string }{
		{"semaphore", "name", "db"},
		{"template", "pattern", "job-*"},
	} {
		v.click("New " + c.kind)
		v.typeInto(c.field, c.name)
		v.click("Make the " + c.kind)
		v.waitForElementTexts(".refused", c.name+" exists already. Choose another name, or cancel and edit it.")
		v.submitDialog("Cancel")
	}
}

func TestBreakingInsteadOfRevokingKeepsTheReason(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("POST", "semaphores/db/acquire", "limit=1&ttl=1h")
	v := openTab(t, s.url+"/#/semaphores/db")
	v.click("Revoke…")
	v.typeInto("reason", "it hangs")
	v.click("Break it at once instead…")
	v.submitDialog("Break the lease")
	expectParts(t, s.mustRequest("GET", "events", ""), `"lease_broken"`, `"reason":"it hangs"`)
}

// The browser reports that a dialog has closed only with its next frame, which is late on a busy machine.
func TestADialogThatIsOpenedAgainAtOnceStaysOpenAndStartsAnew(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("POST", "semaphores/db/acquire", "limit=1&ttl=1h")
	v := openTab(t, s.url+"/#/semaphores/db")
	v.click("Revoke…")
	v.typeInto("reason", "it hangs")
	v.runActions(chromedp.Evaluate[chromedp.Void](`
		document.querySelector("dialog").addEventListener("close", () => window.closeReported = true)
		document.querySelector("dialog footer button").click()
		Array.from(document.querySelectorAll("button")).find(b => b.textContent.trim() === "Revoke…").click()`))
	v.waitUntil(`window.closeReported && document.querySelector("dialog[open] [name=reason]").value === ""`)
}

func TestATopUpHasAReasonAndCountsOnceIfItIsRepeated(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"budgets":{"tokens":{"quota":100,"per":"month"}}}`)
	s.mustRequest("POST", "semaphores/llm/topup", "budget=tokens&amount=20&key=invoice-7")
	v := openTab(t, s.url+"/#/semaphores/llm")
	topUp := func(field, text string) {
		v.click("Top up…")
		v.typeInto("amount", "20")
		v.typeInto(field, text)
		v.click("Add the amount")
	}
	topUp("key", "invoice-7")
	v.waitForText("Already topped up")
	v.click("Close")

	// The server applies the next top-up, but its answer is lost.
	v.loseAnswer(`url.includes("/topup")`)
	topUp("reason", "goodwill")
	v.waitForText("may have applied it")
	v.click("Add the amount")
	v.waitForText("Already topped up", "140 of 140 left")
	v.click("Close")

	// Another dialog is another top-up.
	topUp("reason", "goodwill")
	v.waitForText("160 of 160 left")
	v.click("Events")
	v.waitForText("tokens: +20, reason: goodwill")
}

func TestACapCanBeAddedWhateverTheOtherTenantsAreCalled(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const caps = `" padded ":1,"\"quoted\"":2,"Acme, Inc.":3,"CN=bob,OU=4":4,"back\\slash":5`
	s.mustRequest("PUT", "semaphores/db", `{"limit":9,"share_by":"tenant","share_overrides":{`+caps+`}}`)
	v := openTab(t, s.url+"/#/semaphores/db")
	v.click("Edit…")
	v.waitForText("Other caps")
	field := chromedp.CSS("[name=share_overrides]")
	shown := v.evalText(`document.querySelector("[name=share_overrides]").value`)

	v.runActions(chromedp.SetValue(field, shown+", zeta, Ltd.=6"))
	v.click("Save the settings")
	v.waitForText(`Cannot read “zeta”: write acme=25 or "Beta, Inc."=5`)
	v.pictures("caps")
	v.runActions(chromedp.SetValue(field, shown+`, "zeta, Ltd."=6`))
	v.click("Save the settings")
	v.waitForText("Saved, with warnings") // The server warns of the spaces around a name.

	expectParts(t, s.mustRequest("GET", "semaphores/db", ""), `"share_overrides":{`+caps+`,"zeta, Ltd.":6}`)
}
