package web

import (
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

func TestAnOperatorClicksAWaiterToSeeWhyItWaitsAndRemovesIt(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/gpu", `{"limit":4}`)
	s.asks("PUT", "semaphores/licence", `{"limit":1}`)
	s.asks("POST", "semaphores/licence/acquire", "ttl=10m&holder=render-7")
	s.waits("hold", `{"permits":{"gpu":3,"licence":1},"wait":"10m","holder":"big-job"}`)
	v := opens(t, s.url+"/#/semaphores/gpu")
	v.sees("big-job needs licence too", "The first also needs licence")
	s.waits("semaphores/gpu/acquire", "permits=2&wait=10m&ttl=10m&holder=my-job")
	v.clicks("my-job")
	v.sees("All 4 are free, but 3 are reserved for big-job.", "licence (1 of 1) is held by render-7", "permitd revoke licence ")
	v.pictures("why")
	v.clicks("Close")
	v.clicks("big-job")
	v.clicks("Remove this request from the queue…")
	v.types("reason", "too large")
	v.clicks("Remove the request")
	v.sees("1 lease holds 2 permits", "nobody waits")

	v.clicks("Pause grants")
	v.types("pause_reason", "new drivers")
	v.clicksOn("dialog .main")
	v.sees("Resume grants", "new drivers")
	v.clicks("Events")
	v.sees("removed big-job from the queue", "too large")
}

func TestAnOperatorFindsAWaiterAndPressesTheButtonOfEachCommand(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/gpu", `{"limit":3}`)
	s.asks("PUT", "semaphores/licence", `{"limit":1}`)
	s.asks("POST", "acquire", `{"permits":{"gpu":2,"licence":1},"ttl":"10m","holder":"render-7"}`)
	s.asks("POST", "semaphores/gpu/acquire", "ttl=10m&holder=render-8")
	s.waits("semaphores/gpu/acquire", "permits=3&wait=10m&ttl=10m&holder=big-job")
	s.asks("PUT", "semaphores/llm", `{"limit":1,"share_by":"tenant","budgets":{"tokens":{"rate":"150/2400h"}},"share_budgets":{"*":{"tokens":{"rate":"100/2400h"}}}}`)
	s.asks("POST", "semaphores/llm/consume", "attr.tenant=acme&cost.tokens=100")
	s.asks("PATCH", "semaphores/llm", `{"paused":true,"disabled_slots":["0"]}`)
	s.waits("semaphores/llm/acquire", "attr.tenant=beta&cost.tokens=100&wait=10m&ttl=10m&holder=chat-job")

	v := opens(t, s.url+"/#/semaphores/gpu")
	v.clicks("Revoke…")
	v.sees("render-7 has held 2 permits of gpu and 1 permit of licence for")
	v.clicks("Break it at once instead…")
	v.sees("Break this lease?", "render-7 has held 2 permits of gpu and 1 permit of licence for")
	v.clicks("Cancel")

	v.does(chromedp.Navigate(s.url + "/#/?q=job"))
	v.sees("big-job has waited", "chat-job has waited")
	v.pictures("search")
	v.clicks("big-job")
	v.sees("To stop render-7, which also holds licence", "To stop render-8")
	v.pictures("commands")
	v.clicksOn(".why dd button")
	v.types("reason", "too slow")
	v.clicksOn("dialog .main")
	v.sees("The lease of render-7 is revoked", "To stop render-8")
	v.clicks("Close")

	v.clicks("chat-job")
	for _, verb := range []string{"Resume…", "Enable…", "Refill…"} {
		v.clicks(verb)
		v.clicksOn("dialog .main")
	}
	v.sees("chat-job does not wait. It has held llm")
	const want = "The tenant acme has its own budget tokens, which has 0 left"
	if said := s.asks("GET", "why?q=llm", ""); !strings.Contains(said, want) {
		t.Errorf("the explanation is %s, want it to contain %q", said, want)
	}
}

func TestAClickOnALeaseShowsItsDetails(t *testing.T) {
	t.Parallel()
	s := serve(t)
	module, err := os.ReadFile("../policies/guests/c/starter.wasm")
	if err != nil {
		t.Fatal(err)
	}
	s.asks("PUT", "policies/starter", string(module))
	s.asks("PUT", "semaphores/llm", `{"limit":8,"share_by":"tenant","budgets":{"tokens":{"rate":"9000/1h"}},"policy":{"name":"starter","timeout":"500ms"}}`)
	s.asks("POST", "semaphores/llm/acquire", "ttl=10m&holder=chat-1&attr.tenant=acme&cost.tokens=1200")
	v := opens(t, s.url+"/#/semaphores/llm")
	v.clicks("chat-1")
	v.sees("The lease of chat-1", "Tenant\nacme", "1,200 tokens", "2, for 1 requested", "Policy's reason\nonly gold pays face value")
	v.pictures("lease")
	v.clicks("Close")
	v.does(chromedp.Navigate(s.url+"/#/leases"), chromedp.Reload())
	v.sees("1 in all", "Live", "Revoke…") // This page watches no topic of its own.
	v.clicks("chat-1")
	v.sees("Policy's reason")
	v.clicksOn("dialog a")
	v.sees("1 lease holds 2 permits")
	v.until(`!document.querySelector("dialog")`)
}

func TestAnOperatorPromotesAWaiterAndTopsUpQuotas(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/llm", `{"limit":1,"share_by":"tenant","budgets":{"tokens":{"quota":900000,"per":"month"}},
		"share_budgets":{"*":{"tokens":{"quota":200000,"per":"month"}}}}`)
	s.asks("POST", "semaphores/llm/acquire", "ttl=10m&holder=chat-1&attr.tenant=acme&cost.tokens=150000")
	s.waits("semaphores/llm/acquire", "wait=10m&holder=backlog&attr.tenant=beta&priority=100")
	s.waits("semaphores/llm/acquire", "wait=10m&holder=hotfix&attr.tenant=acme&cost.tokens=80000")
	v := opens(t, s.url+"/#/semaphores/llm")
	v.clicks("hotfix")
	v.sees("The request's id is", "permitd topup --share acme llm tokens AMOUNT")
	v.pictures("waiter")
	v.clicks("Move this request to the front…")
	v.types("reason", "outage")
	v.pictures("promote")
	v.clicks("Move it to the front")
	v.sees("An operator has promoted it.")
	v.clicks("Close")
	v.until(`/hotfix[^]*promoted/.test(document.querySelector("[aria-label=Queue] tbody tr").innerText)`)

	v.clicks("Top up…")
	v.types("amount", "50k")
	v.types("share", "acme")
	v.pictures("topup")
	v.clicks("Add the amount")
	v.sees("100K of 250K tokens left", "topped up by 50K")
	v.clicks("Top up…")
	v.types("amount", "7000")
	v.clicks("Add the amount")
	v.sees("757,000 of 907,000 left", "topped up by 7K", "this is the common budget")
	v.clicks("Close")
	v.pictures("topped-up")
	v.clicks("Top up…")
	v.types("amount", "-9k")
	v.clicks("Add the amount")
	v.sees("took back only 7000 of 9000", "750,000 of 900,000 left")
	v.clicks("Close")
	v.clicks("Top up…")
	v.types("amount", "1")
	v.until(`(send => window.fetch = (url, request) => url.includes("/topup") ? Promise.reject() : send(url, request))(fetch)`)
	v.clicks("Add the amount")
	v.sees("may have applied it")
	v.clicks("Cancel")
	v.clicks("Events")
	v.sees("moved hotfix to the front of the queue", "outage", `tokens of the tenant "acme": +50000`)
}
