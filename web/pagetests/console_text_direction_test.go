package pagetests

import (
	"net/url"
	"strings"
	"testing"
)

// Callers choose names, and a name must not reorder the text around it. U+202E is the right-to-left override, which
// draws the characters after it in reverse.

// serveOddNames has a holder and a waiter of the tenant a, U+202E, mc, and a holder with names in Hebrew and Arabic.
func serveOddNames(t *testing.T) *permitd {
	t.Helper()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/llm", `{"limit":2,"share_by":"tenant",
		"policy":{"name":"builtin:size","config":"rows 1"},
		"share_budgets":{"*":{"tokens":{"quota":500,"per":"day"}}}}`)
	reversed := "attr.tenant=" + url.QueryEscape("a\u202emc")
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&holder=one&"+reversed)
	s.mustRequest("POST", "semaphores/llm/acquire", "ttl=1h&"+url.Values{
		"holder": {"مرحبا، يا عالم 👩‍💻"}, "attr.tenant": {"שלום עולם"}, "attr.טור": {"7"},
	}.Encode())
	s.enqueueWaiters("semaphores/llm/acquire", "wait=10m&holder=two&"+reversed)
	s.mustRequest("POST", "semaphores/llm/refill", url.Values{"share": {"a\u202emc"}}.Encode())
	return s
}

func TestDirectionControlsShowAsEscapesInEveryView(t *testing.T) {
	t.Parallel()
	s := serveOddNames(t)
	for name, c := range map[string]struct{ path, click string }{
		"semaphore": {path: "semaphores/llm"},
		"lease":     {path: "leases", click: "one"},
		"waiter":    {path: "semaphores/llm", click: "two"},
		"decisions": {path: "policies/builtin:size"},
		"events":    {path: "events"},
	} {
		t.Run(name, func(t *testing.T) {
			v := openTab(t, s.url+"/#/"+c.path)
			if c.click != "" {
				v.click(c.click)
			}

			v.waitForText(`a\u202emc`)

			v.screenshot(name + ".png")
			shown := v.evalText(`document.body.outerHTML +
				[...document.querySelectorAll("input")].map(input => input.value)`)
			if before, _, found := strings.Cut(shown, "\u202e"); found {
				t.Errorf("got U+202E after %q, want none in the page", before[max(0, len(before)-100):])
			}
		})
	}
}

func TestHebrewMovesNoTextAroundIt(t *testing.T) {
	t.Parallel()
	v := openTab(t, serveOddNames(t).url+"/#/policies/builtin:size")
	v.waitForText("(1 of 2 free")

	// This lists the words in the order in which they are drawn, from the left.
	got := v.evalText(`(() => {
		const request = [...document.querySelectorAll(".decisions dd")].find(e => e.textContent.includes("שלום"))
		const texts = document.createTreeWalker(request, NodeFilter.SHOW_TEXT), words = []
		while (texts.nextNode()) {
			for (const {0: word, index} of texts.currentNode.data.matchAll(/[\p{L}\d]+/gu)) {
				const range = new Range()
				range.setStart(texts.currentNode, index)
				range.setEnd(texts.currentNode, index + word.length)
				words.push({word, left: range.getBoundingClientRect().left})
			}
		}
		return words.sort((a, b) => a.left - b.left).map(w => w.word).join("|")
	})()`)

	if want := "1|permit|tenant|עולם|שלום|טור|7|1|of|2|free|0|waiting"; got != want {
		t.Errorf("got the words in the order %q, want %q", got, want)
	}
}
