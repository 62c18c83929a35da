package pagetests

import (
	"fmt"
	"testing"
)

// The explorer is the manual's Swagger UI, in which each route is an .opblock. Three buttons open a route, enable its
// form and send its request. v is a browser tab, and v.pictures checks the page's accessibility and width.

// sendExplorerExamples sends the examples of the main routes as they are, and waits for the right responses.
func (v *browserTab) sendExplorerExamples() {
	v.t.Helper()
	for _, route := range []struct{ id, answer string }{
		{"leases-semaphores-acquire", `"ttl_ms": 300000`},
		{"leases-renew", `"ttl_ms": 300000`},
		{"leases-release", `"state": "released"`},
		{"semaphores-put-semaphore", `"rate": "100/1m"`},
		{"policies-evaluate-policy", `"weight": 4`},
	} {
		block := "#operations-" + route.id
		for _, button := range []string{".opblock-summary-control", ".try-out__btn", ".execute"} {
			v.clickSelector(block + " " + button)
		}
		const responseHas = `document.querySelector("%s .live-responses-table").innerText.includes(%q)`
		v.waitUntil(fmt.Sprintf(responseHas, block, route.answer))
	}
}

func TestTheExplorerBeginsWithAcquireAndItsExamplesWorkAsTheyAre(t *testing.T) {
	t.Parallel()
	v := openTab(t, serve(t).url+"/docs/explorer")
	v.waitUntil(`document.querySelector(".opblock") !== null`)

	v.sendExplorerExamples()

	// Acquire is still the first route after it was opened.
	v.waitUntil(`document.querySelector(".opblock").id === "operations-leases-semaphores-acquire"`)

	// The route of hold streams is described, but has no button to try it.
	v.clickSelector("#operations-leases-hold .opblock-summary-control")
	v.waitUntil(`document.querySelector("#operations-leases-hold .responses-wrapper") &&
		!document.querySelector("#operations-leases-hold .try-out__btn")`)
}

func TestTheExplorerFollowsTheTheme(t *testing.T) {
	t.Parallel()
	v := openTab(t, serve(t).url+"/docs/explorer")
	v.clickSelector(".opblock-summary-control")
	v.clickSelector(".try-out__btn")
	const textIsBright = `getComputedStyle(document.querySelector(".opblock-tag")).color.match(/\d+/)[0] > 128`
	for _, colours := range []string{"dark", "light"} {
		v.runActions(theme(colours))
		v.waitUntil(fmt.Sprintf(`getComputedStyle(document.getElementById("swagger")).colorScheme.startsWith(%q)`,
			colours))
		v.waitUntil(fmt.Sprintf("%s === %t", textIsBright, colours == "dark"))
		v.screenshot("explorer-" + colours + ".png")
	}
}

func TestTheExplorerIsAccessible(t *testing.T) {
	t.Parallel()
	v := openTab(t, serve(t).url+"/docs/explorer")
	for _, button := range []string{".opblock-summary-control", ".try-out__btn", ".execute"} {
		v.clickSelector(button)
	}
	v.waitUntil(`document.querySelector(".live-responses-table")`)
	v.clickSelector("#operations-leases-renew .opblock-summary-control")
	v.clickSelector("#operations-leases-renew [data-name=model]")
	v.pictures("explorer")
	v.clickSelector(".btn.authorize")
	v.waitForText("Available authorizations")
	v.assertAccessible("authorize")
}
