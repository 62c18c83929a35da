package web

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestAnOperatorTriesAndBindsABuiltinPolicy(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/db", `{"limit":100}`)
	v := opens(t, s.url+"/#/policies")
	v.sees("builtin:size", "bytes 1000")
	v.clicksOn(`[aria-label="Try builtin:weights"]`)
	v.clicks("Ask the policy")
	v.sees("2 permits")
	v.clicksOn(`[aria-label="Bind builtin:weights"]`)
	v.types("timeout", "500ms") // the machine may be busy
	v.clicks("Bind the policy")
	v.reads(".bindings td.name", "db")
	v.until(`!document.querySelector("dialog")`)
	v.pictures("builtin-policies")
	if held := s.asks("POST", "semaphores/db/acquire", ""); !strings.Contains(held, `"weight":4`) {
		t.Errorf("the policy does not decide: %s", held)
	}
}

func TestTheConsoleBindsToATemplateAndWarnsOfADoubtfulLine(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "templates/jobs*", `{"limit":9,"policy":{"name":"builtin:weights","config":"attribute tier\ngold: 2"}}`)
	v := opens(t, s.url+"/#/policies")
	v.clicksOn(`[aria-label="Bind builtin:weights"]`)
	v.sees("jobs* (template)")
	v.pictures("bind-template")
	v.clicks("Bind the policy")
	v.sees("Saved, with warnings", "line 2 (gold: 2)")
	v.pictures("bind-warning")
}

func TestAnOperatorReadsTheLogTriesADecisionAndEditsBindings(t *testing.T) {
	t.Parallel()
	s := serve(t)
	module, err := os.ReadFile("../policies/testdata/crash-rust.wasm")
	if err != nil {
		t.Fatal(err)
	}
	s.asks("PUT", "policies/crash", string(module))
	s.asks("PUT", "semaphores/db", `{"limit":9,"policy":{"name":"crash","config":"for db","timeout":"400ms","on_fault":"allow_requested"},
		"shadow":{"name":"builtin:size","config":"bytes 10","timeout":"400ms"}}`)
	s.asks("PUT", "semaphores/other", `{"limit":5}`)
	s.asks("POST", "semaphores/db/acquire", "permits=2&holder=crasher&attr.note=a+b&attr.bytes=50")
	s.asks("POST", "semaphores/db/acquire", "holder=sound&attr.bytes=30")
	expectBinding := func(name, want string) {
		t.Helper()
		if got := s.asks("GET", "semaphores/"+name, ""); !strings.Contains(got, want) {
			t.Errorf("%s should have %s: %s", name, want, got)
		}
	}

	v := opens(t, s.url+"/#/policies/crash")
	holds := func(field, text string) { v.until(`document.querySelector("` + field + `").value === "` + text + `"`) }
	closed := func() { v.until(`!document.querySelector("dialog")`) }
	v.sees("sound", "crasher", "no tier for 2 permits", "allow_requested")
	holds(".trial [name=config]", "for db")
	v.clicks("Faults")
	v.until(`document.querySelectorAll(".decisions li").length === 1`)
	v.clicksOn(".decisions button")
	holds("[name=attributes]", "bytes=50 note=a b")
	v.clicks("Ask the policy")
	v.until(`document.querySelector("#trial [role=status]").innerText.includes("no tier for 2 permits")`)
	v.pictures("decisions")

	v.clicks("Bind…")
	holds("dialog [name=config]", "for db")
	holds("[name=on_fault]", "allow_requested")
	v.pictures("binding")
	v.until(`(e => (e.value = "other", e.dispatchEvent(new Event("change"))))(document.querySelector("[name=target]"))`)
	holds("dialog [name=config]", "")
	v.clicks("Bind the version")
	closed()
	expectBinding("other", `"policy":{"name":"crash"}`)

	v.clicks("Settings…")
	holds("[name=timeout]", "400ms")
	v.until(`document.querySelector("[name=on_fault]").value = "unavailable", document.querySelector("[name=timeout]").value = "", true`)
	v.clicks("Save the binding")
	closed()
	expectBinding("db", `"policy":{"name":"crash","config":"for db","on_fault":"unavailable"}`)
	v.clicks("Unbind…")
	v.clicks("Unbind the policy")
	closed()
	if got := s.asks("GET", "semaphores/db", ""); strings.Contains(got, `"crash"`) || !strings.Contains(got, "builtin:size") {
		t.Errorf("only the policy should be gone: %s", got)
	}

	v.clicks("Policies /")
	v.clicks("builtin:size")
	v.sees("Decisions of builtin:size")
	v.clicks("Differences")
	v.until(`document.querySelector(".decisions").innerText.includes("Enforced")`)
	holds(".trial [name=config]", "bytes 10")
	v.types("cost", "tokens=-1")
	v.clicks("Ask the policy")
	v.sees("must be between 0 and 2^53")
}

func TestDenialsAreShownAndLeadToThePolicysDecisions(t *testing.T) {
	t.Parallel()
	s := serve(t)
	const policy = `"policy":{"name":"builtin:weights","timeout":"500ms","config":"attribute tier\n%s"}`
	s.asks("PUT", "semaphores/denied", `{"budgets":{"requests":{"rate":"5/h"}},`+fmt.Sprintf(policy, "* 0")+`}`)
	s.asks("PUT", "semaphores/heavy", `{"limit":3,`+fmt.Sprintf(policy, "* 2")+`}`)
	s.asks("PUT", "semaphores/plain", `{"limit":1}`)
	v := opens(t, s.url)
	for _, name := range []string{"denied", "heavy", "plain"} {
		for range 10 {
			v.says(`String(fetch("v1/semaphores/` + name + `/acquire?permits=2", {method: "POST"}))`)
		}
	}
	v.reads(".attention strong", "denied", "heavy", "plain")
	v.reads("td .tag", "denies everybody", "denies everybody", "denies everybody")
	v.sees("were denied by the policy builtin:weights, or as too large.", "were denied as too large.")
	v.pictures("denials-overview")
	for _, name := range []string{"denied", "heavy"} {
		v.clicks(name)
		v.sees("Denies everybody.", "10 requests were denied by the policy, or as too large")
		v.until(`document.querySelector(".values thead").textContent.includes("Denials")`)
		if keepsArtifacts() {
			v.pictures(name)
		}
		v.clicks("See the policy's decisions")
		v.sees("Decisions of builtin:weights")
		v.until(`scrollY > 0 && document.getElementById("decisions").getBoundingClientRect().top < innerHeight / 2`)
		v.clicks("Overview")
	}
	v.clicks("plain")
	v.sees("10 requests were denied as too large")
	v.reads(".denials a")
}

func TestATemplateAndANewVersionThatDenyEverybodyNeedAttention(t *testing.T) {
	t.Parallel()
	s := serve(t)
	versions := s.stores(1, -1)
	s.binds("templates/jobs*", versions[1], "-")
	s.binds("semaphores/db", "", "-")
	s.decides(map[string]string{"db": "1"})
	s.binds("semaphores/db", versions[1], "-")
	for range 5 {
		s.decides(map[string]string{"db": "denied_by_policy", "jobs1": "denied_by_policy"})
	}
	v := opens(t, s.url)
	v.reads(".attention strong", "jobs*", "gold") // The last grant of db is not yet ten minutes old.
	v.sees("It has denied all 10 requests for jobs*, db.")
	v.reads("[aria-label=Templates] .tag", "denies everybody")
}
