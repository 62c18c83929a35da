package pagetests

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"
)

// A semaphore can ask a list of policies, which are its steps. The policy gold gives every request one weight, and
// builtin:weights then multiplies that by 10. So a real request shows whether the console has kept both.

const timesTen = `{"name":"builtin:weights","config":"attribute tier\n* 10","timeout":"500ms"}`

func (v *browserTab) choosePlace(step string) {
	v.t.Helper()
	const choose = `(e => (e.value = %q, e.dispatchEvent(new Event("change", {bubbles: true}))))(
		document.querySelector("[name=step]"))`
	v.waitUntil(fmt.Sprintf(choose, step))
}

func TestBindReplacesASinglePolicyOnlyIfTheOperatorChoosesThat(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.uploadVersions(2)
	for _, name := range []string{"added", "replaced"} {
		s.mustRequest("PUT", "semaphores/"+name, `{"limit":1000,"policy":`+timesTen+`}`)
	}
	v := openTab(t, s.url+"/#/policies/gold")

	v.click("Bind…")
	v.chooseTarget("replaced")
	v.awaitField("step", "last")
	v.look("list-default")
	v.choosePlace("replace")
	v.waitForText("This replaces the policy builtin:weights of replaced.")
	v.click("Bind the version")
	v.waitForText("replaced no longer asks the policy builtin:weights")
	v.click("Close")

	v.click("Bind…")
	v.chooseTarget("added")
	v.choosePlace("first")
	v.waitUntil(`!document.querySelector("dialog").innerText.includes("This replaces")`)
	v.typeInto("timeout", "500ms")
	v.pictures("list-add")
	v.submitDialog("Bind the version")
	v.waitForElementTexts(".bindings td.name", "step 1 added", "replaced")
	s.assertDecisions(map[string]string{"added": "20", "replaced": "2"})
	v.pictures("list-bindings")

	v.clickBeside(".bindings", "step 1", "Unbind…")
	v.waitForText("The other policies of its list go on deciding.")
	v.submitDialog("Unbind the policy")
	s.assertDecisions(map[string]string{"added": "10"})
}

func TestARolloutChangesOnlyItsStepOfAList(t *testing.T) {
	t.Parallel()
	s := serve(t)
	versions := s.uploadVersions(2, 3)
	s.mustRequest("PUT", "semaphores/db", `{"limit":1000,
		"policy":[{"name":"gold","config":"first \"line\"\nsecond line","timeout":"500ms"},`+timesTen+`],
		"shadow":{"name":"gold","config":"second","timeout":"500ms","version":"`+versions[1]+`"}}`)
	v := openTab(t, s.url+"/#/policies/gold")

	v.waitForText("The later steps (builtin:weights) were not asked about the shadow's")
	if keepsArtifacts() {
		s.assertDecisions(map[string]string{"db": "20"})
		v.waitForText("1 of 1 request")
		v.pictures("list-shadow")
	}
	v.clickBeside(".bindings", "shadow", "Enforce…")
	v.waitForText("This replaces the step gold of db.")
	v.submitDialog("Enforce the version")
	v.hasActive(versions[1], versions[1][:8])
	s.assertDecisions(map[string]string{"db": "30"})

	v.clickBeside(".bindings", "step 1", "Roll back…")
	v.waitForElementTexts("dialog .output", "first \"line\"\nsecond line")
	v.look("earlier-configuration")
	v.waitUntil(`document.querySelector("dialog form").config.value === "second"`)
	v.submitDialog("Roll back the binding")
	v.hasActive(versions[0], versions[0][:8])
	s.assertDecisions(map[string]string{"db": "20"})

	v.clickBeside(".bindings", "step 1", "Settings…")
	v.waitUntil(`document.querySelector("dialog form").timeout.value === "500ms"`)
	v.submitDialog("Save the binding")
	s.assertDecisions(map[string]string{"db": "20"})

	// A shadow of another name becomes the last step.
	s.mustRequest("PATCH", "semaphores/db", `{"shadow":{"name":"builtin:shares","config":"attribute a\n* 0"}}`)
	v.runActions(chromedp.Navigate(s.url + "/#/policies/builtin:shares"))
	v.clickBeside(".bindings", "shadow", "Enforce…")
	v.awaitField("step", "last")
	v.waitForElementTexts("[name=step] option",
		"Add this one after gold, builtin:weights", "Add this one before gold, builtin:weights (not compared)")
	v.waitUntil(`!document.querySelector(".comparison .later")`)
	v.pictures("list-enforce")
	v.submitDialog("Enforce the version")
	v.waitForElementTexts(".bindings td.name", "step 3 db")
}

func TestEveryPageShowsTheStepsOfAList(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.uploadVersions(-1)
	s.mustRequest("PUT", "semaphores/db", `{"limit":1000,"policy":`+timesTen+`}`)
	s.mustRequest("PATCH", "semaphores/db", `{"policy":{"name":"gold","config":"closed","timeout":"500ms","step":"last"}}`)
	for range 10 {
		s.assertDecisions(map[string]string{"db": "denied_by_policy"})
	}
	v := openTab(t, s.url)

	for _, page := range []struct{ name, path, want string }{
		{"overview", "/#/", "denied by one of the policies builtin:weights, gold, or as too large"},
		{"semaphore", "/#/semaphores/db", "See the decisions of builtin:weights or gold."},
		{"events", "/#/events", "policy [builtin:weights] → [builtin:weights gold]"},
		{"policy", "/#/policies/gold", "closed"},
	} {
		v.runActions(chromedp.Navigate(s.url + page.path))
		v.waitForText(page.want)
		v.waitUntil(`!document.body.innerText.includes("builtin:chain")`)
		if keepsArtifacts() {
			v.pictures("list-" + page.name)
		}
	}
}
