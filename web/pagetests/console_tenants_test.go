package pagetests

import (
	"fmt"
	"strings"
	"testing"
)

// acme holds permits and waits for more, and ops has no budget. The third tenant has spent all its tokens, and is
// called constructor because every JavaScript object has a property of that name.
func TestEachTenantHasOneRowWithItsPermitsWaitersAndBalance(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"limit":9,"share_by":"tenant","share_max":2,
		"share_budgets":{"*":{"tokens":{"rate":"1/366d","burst":500}},"ops":{}}}`)
	s.mustRequest("POST", "semaphores/llm/consume", "attr.tenant=acme&cost.tokens=1")
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&attr.tenant=acme&permits=2&cost.tokens=4")
	s.enqueueWaiters("semaphores/llm/acquire", "wait=10m&attr.tenant=acme&cost.tokens=1")
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&attr.tenant=ops")
	s.mustRequest("POST", "semaphores/llm/consume", "attr.tenant=constructor&cost.tokens=500")
	v := openTab(t, s.url+"/#/semaphores/llm")
	const names, figures = "[aria-label=Tenants] td.name", "[aria-label=Tenants] td:nth-child(-n+4)"
	v.waitForElementTexts(names, "acme", "constructor", "ops")
	v.waitForElementTexts(figures,
		"acme", "2 of 2 used", "1", "495 of 500 tokens left",
		"constructor", "0 of 2 used", "0", "0 of 500 tokens left",
		"ops", "1 of 2 used", "0", "–")
	v.waitForText("Cost, last")
	v.pictures("tenants")
	v.runActions(size(1920))
	if width := v.evalNumber(`document.querySelector("[aria-label=Tenants] td.name").offsetWidth`); width > 300 {
		t.Errorf("a tenant's name begins %v px before its figures, want at most 300", width)
	}
	v.screenshot("tenants-1920.png")

	// The status lists only 100 tenants. The lowest balances are beyond those, and the busy tenants have the highest.
	for i := range 120 {
		s.mustRequest("POST", "semaphores/llm/consume", fmt.Sprintf("attr.tenant=t%03d&cost.tokens=%d", i, 100+i))
	}
	v.waitForElementTexts(names, "acme", "constructor", "t119", "t118", "t117", "t116",
		"t115", "t114", "t113", "t112", "t111", "ops")
	v.waitForText("495 of 500 tokens left")

	// The search finds any part of a name, in upper or lower case.
	v.typeInto("tenant", "105")
	v.waitForElementTexts(figures, "t105", "0 of 2 used", "0", "295 of 500 tokens left")
	v.typeInto("tenant", "PS")
	v.waitForElementTexts(names, "ops")
	v.typeInto("tenant", "nobody")
	v.waitForText("No active tenant was found with “nobody” in its name.")

	// A refill for a mistyped tenant says that it did nothing. The button in a tenant's row needs no typing.
	v.typeInto("tenant", "STRUCT")
	v.click("Refill…")
	v.typeInto("share", "Constructor")
	v.click("Refill the budgets")
	v.waitForText("Nothing was refilled", `the tenant "Constructor" has spent nothing`)
	v.look("mistyped")
	v.submitDialog("Close")
	v.clickSelector(`[aria-label="Refill constructor"]`)
	v.submitDialog("Refill the budgets")
	s.mustRequest("POST", "semaphores/llm/consume", "attr.tenant=constructor&cost.tokens=500")
}

// The list of balances has only the SHA-256 of a name over 200 bytes, while the status and the costs have the name
// itself.
func TestATenantWithAHashedNameHasOneRow(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"limit":9,"share_by":"tenant",
		"share_budgets":{"*":{"tokens":{"rate":"1/366d","burst":500}}}}`)
	busy, idle := strings.Repeat("é", 101), strings.Repeat("i", 201)
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&cost.tokens=4&attr.tenant="+busy)
	s.mustRequest("POST", "semaphores/llm/consume", "cost.tokens=3&attr.tenant="+idle)
	openTab(t, s.url+"/#/semaphores/llm").waitForElementTexts("[aria-label=Tenants] td:nth-child(-n+4)",
		busy, "1 used", "0", "496 of 500 tokens left",
		idle, "0 used", "0", "497 of 500 tokens left")
}
