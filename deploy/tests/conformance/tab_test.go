package conformance

import (
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/server/client"
)

func TestClosingATabFreesItsPermit(t *testing.T) {
	t.Parallel()
	s := start(t, "--data", ":memory:")
	first := newTab(t)
	second := inGo(t)
	first.connect("anna", s.url, "")
	second.connect("ben", s.url, "")
	// With this TTL, the lease cannot expire during the test.
	first.acquire("anna", "editor", client.Request{Limit: 1, TTL: time.Hour}).expect("granted")
	next := second.acquire("ben", "editor", client.Request{})
	next.expect("waiting")
	first.close()
	next.expect("granted")
}

// The browser goes on answering the server's pings for a frozen page.
func TestAFrozenTabGivesUpItsPermitAndWaitsAgainWhenItWakes(t *testing.T) {
	t.Parallel()
	s := start(t, "--data", ":memory:")
	p := newTab(t)
	p.connect("anna", s.url, "")
	holds := p.ask(order{
		Do: "acquire", Client: "anna", Semaphore: "editor", Request: request{Limit: 1, TTL: anHour}, Linger: true,
	})
	holds.expect("granted")
	waits := p.request("anna", "editor", request{TTL: anHour})
	waits.expect("waiting")
	p.turn(page.SetWebLifecycleStateStateFrozen)
	holds.expect("stopping")
	s.await("editor", 0, 0)
	other := must(s.Acquire(t.Context(), "editor", client.Request{Wait: client.NoWait}))
	p.turn(page.SetWebLifecycleStateStateActive)
	s.await("editor", 1, 1)
	if err := other.Release(); err != nil {
		t.Fatal(err)
	}
	waits.expect("granted")
	p.order(order{Do: "release", As: holds.as})
	holds.isLostAs("released")
}

func TestAWaiterThatLeavesThePageAndComesBackWaitsAgain(t *testing.T) {
	t.Parallel()
	s := start(t, "--data", ":memory:")
	other := must(s.Acquire(t.Context(), "editor", client.Request{Limit: 1}))
	p := newTab(t)
	p.connect("anna", s.url, "")
	waits := p.request("anna", "editor", request{TTL: anHour})
	waits.expect("waiting")
	p.run(chromedp.Navigate(pages.URL + "/?elsewhere"))
	s.await("editor", 1, 0)
	// The page comes from the back/forward cache, with its request.
	p.run(chromedp.Evaluate[chromedp.Void]("history.back()"))
	s.await("editor", 1, 1)
	if err := other.Release(); err != nil {
		t.Fatal(err)
	}
	waits.expect("granted")
}

// Some browsers suspend a page without telling it. The page notes all the time whether it may edit.
// While it sleeps, renewals arrive, and then the server dies and its lease ends.
func TestATabThatWasAsleepDoesNotBelieveInALeaseThatHasEnded(t *testing.T) {
	t.Parallel()
	s := start(t, "--data", t.TempDir())
	sleeper := newTab(t)
	other := inGo(t)
	sleeper.run(chromedp.Evaluate[chromedp.Void](`addEventListener("freeze", e => e.stopImmediatePropagation(), true)`))
	sleeper.connect("anna", s.url, "")
	k := sleeper.acquire("anna", "editor", client.Request{Limit: 1, TTL: 2 * time.Second})
	k.expect("granted")
	keepEditing := `void setInterval(() => { if (page.validity("` + k.as + `") > 0) edited = Date.now() }, 1)`
	sleeper.run(chromedp.Evaluate[chromedp.Void](keepEditing))
	sleeper.run(chromedp.Poll[chromedp.Void]("globalThis.edited", chromedp.WithPollingTimeout(waitTimeout)))

	sleeper.turn(page.SetWebLifecycleStateStateFrozen)
	time.Sleep(3 * time.Second) // for renewals that the page reads when it wakes up
	s.end(syscall.SIGKILL)
	s.start()
	other.connect("ben", s.url, "")
	other.acquire("ben", "editor", client.Request{Limit: 1}).expect("granted")
	granted := time.Now()
	sleeper.turn(page.SetWebLifecycleStateStateActive)

	k.expect("lost")
	edited, err := chromedp.Run(sleeper.ctx, chromedp.Evaluate[int64]("edited"))
	if err != nil || edited > granted.UnixMilli() {
		t.Errorf("the page edited %v after somebody else was granted the permit: %v",
			time.UnixMilli(edited).Sub(granted), err)
	}
}

func (p *tab) turn(state page.SetWebLifecycleStateState) {
	p.t.Helper()
	_, err := chromedp.Call(p.ctx, page.SetWebLifecycleState, page.SetWebLifecycleStateParams{State: state})
	if err != nil {
		p.t.Error(err)
	}
}
