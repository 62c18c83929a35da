package pagetests

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

// These tests use the console's pages for policies. s is a server, and v is a browser tab. s.uploadVersions gives the
// policy gold a version for each weight, where -1 denies. s.bindPolicy takes the versions of a policy and of a shadow.
// v.waitForElementTexts without texts waits until the selector finds nothing.

// chooseTarget chooses the semaphore or the template in the dialog that binds a policy.
func (v *browserTab) chooseTarget(target string) {
	v.t.Helper()
	const choose = `(e => (e.value = %q, e.dispatchEvent(new Event("change"))))(
		document.querySelector("[name=target]"))`
	v.waitUntil(fmt.Sprintf(choose, target))
	v.waitUntil(`document.querySelector("dialog [name=config]")`)
}

func TestAnOperatorTriesAndBindsABuiltinPolicy(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/db", `{"limit":100}`)
	v := openTab(t, s.url+"/#/policies")
	v.waitForText("builtin:size", "bytes 1000")
	v.clickSelector(`[aria-label="Try builtin:weights"]`)
	v.click("Ask the policy")
	v.waitForText("2 permits")
	v.clickSelector(`[aria-label="Bind builtin:weights"]`)
	v.chooseTarget("db")
	v.typeInto("timeout", "500ms") // the machine may be busy
	v.click("Bind the policy")
	v.waitForElementTexts(".bindings td.name", "db")
	v.waitUntil(`!document.querySelector("dialog")`)
	v.pictures("builtin-policies")
	if held := s.mustRequest("POST", "semaphores/db/acquire", ""); !strings.Contains(held, `"weight":4`) {
		t.Errorf("got the grant %s, want the policy's weight 4", held)
	}
}

// A new user has no semaphore yet. They upload a source file first, and write the attributes as JSON.
func TestANewUserGetsFromAnUploadToABinding(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := openTab(t, s.url+"/#/policies")
	v.waitForText("There is no policy yet")
	v.dropFile(abs(t, "../../policies/guests/c/gold.c"))
	v.click("Upload")
	v.waitForElementTexts("article h3 + p",
		"The file is not a module that permitd can run: "+
			"upload the .wasm file itself, not its source, its text form or an archive.")
	v.pictures("source-refused")

	v.dropFile(abs(t, "../../policies/guests/c/gold.wasm"))
	v.click("Upload")
	v.waitForText("is stored", "It is not bound")
	if text := v.evalText("document.body.innerText"); strings.Contains(text, "inactive") {
		t.Errorf("got the page %q, want nothing about an inactive version", text)
	}
	v.typeInto("attributes", `{"tier": "gold"}`)
	v.click("Ask the policy")
	v.waitForText("Write them as KEY=VALUE")
	v.pictures("first-upload")

	v.click("Bind…")
	v.click("New semaphore…")
	v.typeInto("name", "db")
	v.click("Make the semaphore")
	v.waitForText("Bind the version")
	v.pictures("first-binding")
	v.click("Bind the version")
	v.waitForText("decides on db")
}

func TestTheConsoleBindsToATemplateAndWarnsOfADoubtfulLine(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "templates/jobs*",
		`{"limit":9,"policy":{"name":"builtin:weights","config":"attribute tier\ngold: 2"}}`)
	v := openTab(t, s.url+"/#/policies")
	v.clickSelector(`[aria-label="Bind builtin:weights"]`)
	v.chooseTarget("jobs* (template)")
	v.pictures("bind-template")
	v.click("Bind the policy")
	v.waitForText("Saved, with warnings", "line 2 (gold: 2)")
	v.pictures("bind-warning")
}

// db has a policy that crashes if 2 permits are requested, and builtin:size as its shadow. One request has crashed the
// policy, and one was sound.
func TestAnOperatorReadsTheLogTriesADecisionAndEditsBindings(t *testing.T) {
	t.Parallel()
	s := serve(t)
	module, err := os.ReadFile("../../policies/testdata/crash-rust.wasm")
	if err != nil {
		t.Fatal(err)
	}
	s.mustRequest("PUT", "policies/crash", string(module))
	s.mustRequest("PUT", "semaphores/db", `{"limit":9,
		"policy":{"name":"crash","config":"for db","timeout":"400ms","on_fault":"allow_requested"},
		"shadow":{"name":"builtin:size","config":"bytes 10","timeout":"400ms"}}`)
	s.mustRequest("PUT", "semaphores/other", `{"limit":5}`)
	s.mustRequest("POST", "semaphores/db/acquire", "permits=2&holder=crasher&attr.note=a+b&attr.bytes=50")
	s.mustRequest("POST", "semaphores/db/acquire", "holder=sound&attr.bytes=30")
	expectBinding := func(name, want string) {
		t.Helper()
		if got := s.mustRequest("GET", "semaphores/"+name, ""); !strings.Contains(got, want) {
			t.Errorf("%s should have %s: %s", name, want, got)
		}
	}

	v := openTab(t, s.url+"/#/policies/crash")
	awaitValue := func(field, text string) {
		v.waitUntil(`document.querySelector("` + field + `").value === "` + text + `"`)
	}
	awaitClosedDialog := func() { v.waitUntil(`!document.querySelector("dialog")`) }

	// The operator finds the fault in the log, and asks the policy the same again.
	v.waitForText("sound", "crasher", "no tier for 2 permits", "allow_requested")
	awaitValue(".trial [name=config]", "for db")
	v.click("Faults")
	v.waitUntil(`document.querySelectorAll(".decisions li").length === 1`)
	v.clickSelector(".decisions button")
	awaitValue("[name=attributes]", "bytes=50 note=a b")
	v.click("Ask the policy")
	v.waitUntil(`document.querySelector("#trial [role=status]").innerText.includes("no tier for 2 permits")`)
	v.pictures("decisions")

	// The dialog shows the settings of the chosen semaphore.
	v.click("Bind…")
	awaitValue("[name=target]:invalid", "")
	v.pictures("bind-nothing-chosen")
	v.chooseTarget("db")
	awaitValue("dialog [name=config]", "for db")
	awaitValue("[name=on_fault]", "allow_requested")
	v.pictures("binding")
	v.chooseTarget("other")
	awaitValue("dialog [name=config]", "")
	v.click("Bind the version")
	awaitClosedDialog()
	expectBinding("other", `"policy":{"name":"crash"}`)

	// The binding of db is edited, and then removed.
	v.click("Settings…")
	awaitValue("[name=timeout]", "400ms")
	v.waitUntil(`document.querySelector("[name=on_fault]").value = "unavailable",
		document.querySelector("[name=timeout]").value = "", true`)
	v.click("Save the binding")
	awaitClosedDialog()
	expectBinding("db", `"policy":{"name":"crash","config":"for db","on_fault":"unavailable"}`)
	v.click("Unbind…")
	v.click("Unbind the policy")
	awaitClosedDialog()
	got := s.mustRequest("GET", "semaphores/db", "")
	if strings.Contains(got, `"crash"`) || !strings.Contains(got, "builtin:size") {
		t.Errorf("only the policy should be gone: %s", got)
	}

	// The shadow's page shows its differences, and refuses an invalid trial.
	v.click("Policies /")
	v.click("builtin:size")
	v.waitForText("Decisions of builtin:size")
	v.click("Differences")
	v.waitUntil(`document.querySelector(".decisions").innerText.includes("Enforced")`)
	awaitValue(".trial [name=config]", "bytes 10")
	v.typeInto("cost", "tokens=-1")
	v.click("Ask the policy")
	v.waitForText("must be between 0 and 2^53")
}

// Each semaphore refuses ten requests for 2 permits. The policy of denied denies them, the policy of heavy doubles them
// beyond the limit, and plain has no policy but a limit of 1.
func TestDenialsAreShownAndLeadToThePolicysDecisions(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const policy = `"policy":{"name":"builtin:weights","timeout":"500ms","config":"attribute tier\n%s"}`
	s.mustRequest("PUT", "semaphores/denied", `{"budgets":{"requests":{"rate":"5/h"}},`+fmt.Sprintf(policy, "* 0")+`}`)
	s.mustRequest("PUT", "semaphores/heavy", `{"limit":3,`+fmt.Sprintf(policy, "* 2")+`}`)
	s.mustRequest("PUT", "semaphores/plain", `{"limit":1}`)
	v := openTab(t, s.url)
	for _, name := range []string{"denied", "heavy", "plain"} {
		for range 10 {
			v.evalText(`String(fetch("v1/semaphores/` + name + `/acquire?permits=2", {method: "POST"}))`)
		}
	}
	v.waitForElementTexts(".attention strong", "denied", "heavy", "plain")
	v.waitForElementTexts("td .tag", "denies everybody", "denies everybody", "denies everybody")
	v.waitForText("were denied by the policy builtin:weights, or as too large.", "were denied as too large.")
	v.pictures("denials-overview")
	for _, name := range []string{"denied", "heavy"} {
		v.click(name)
		v.waitForText("Denies everybody.", "10 requests were denied by the policy, or as too large")
		v.waitUntil(`document.querySelector(".values thead").textContent.includes("Denials")`)
		if keepsArtifacts() {
			v.pictures(name)
		}
		v.click("See the policy's decisions")
		v.waitForText("Decisions of builtin:weights")
		v.waitUntil(`scrollY > 0 && document.getElementById("decisions").getBoundingClientRect().top < innerHeight / 2`)
		v.click("Overview")
	}
	v.click("plain")
	v.waitForText("10 requests were denied as too large")
	v.waitForElementTexts(".denials a")
}

func TestATemplateAndANewVersionThatDenyEverybodyNeedAttention(t *testing.T) {
	t.Parallel()
	s := serve(t)
	versions := s.uploadVersions(1, -1)
	s.bindPolicy("templates/jobs*", versions[1], unbound)
	s.bindPolicy("semaphores/db", followActive, unbound)
	s.assertDecisions(map[string]string{"db": "1"})
	s.bindPolicy("semaphores/db", versions[1], unbound)
	for range 5 {
		s.assertDecisions(map[string]string{"db": "denied_by_policy", "jobs1": "denied_by_policy"})
	}
	v := openTab(t, s.url)
	v.waitForElementTexts(".attention strong", "jobs*", "gold") // The last grant of db is not yet ten minutes old.
	v.waitForText("It has denied all 10 requests for jobs*, db.")
	v.waitForElementTexts("[aria-label=Templates] .tag", "denies everybody")
}

func TestAPolicyGetsTheNameThatIsTypedAfterItsFileWasChosen(t *testing.T) {
	t.Parallel()
	s := serve(t)
	v := openTab(t, s.url+"/#/policies")
	v.waitForText("There is no policy yet")

	v.dropFile(abs(t, "../../policies/guests/c/gold.wasm"))
	v.waitForText("gold.wasm is ready to upload")
	v.typeInto("name", "tiers")
	v.pictures("upload")
	v.click("Upload")

	v.waitForText("Versions of tiers")
	if got := s.mustRequest("GET", "policies", ""); strings.Contains(got, `"name":"gold"`) {
		t.Errorf("got %s, want no policy with the name of the file", got)
	}
}

func TestAPolicyCanBeDeletedOnceItIsUnbound(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.uploadVersions(2, 3)
	s.bindPolicy("semaphores/db", followActive, unbound)
	v := openTab(t, s.url+"/#/policies/gold")
	v.waitForText("decides on db")
	v.waitForElementTexts(".title button")

	v.click("Unbind…")
	v.submitDialog("Unbind the policy")
	v.click("Delete…")
	v.waitForText("This deletes the policy and its 2 versions.")
	v.pictures("delete-policy")
	v.submitDialog("Delete the policy")

	v.waitForText("There is no policy yet")
}
