package web

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/deploy/testenv"
)

// visit opens an example page of the documentation in several tabs.
func (r *reader) visit(page string) {
	r.t.Helper()
	site := r.ports.Replace("http://localhost:8000/")
	if _, err := os.Stat(filepath.Join(r.dir, "backend.go")); err != nil { // nothing serves it yet
		site += page
		l, err := net.Listen("tcp", r.ports.Replace("127.0.0.1:8000"))
		if err != nil {
			r.t.Fatal(err)
		}
		files := httptest.NewUnstartedServer(http.FileServer(http.Dir(r.dir)))
		files.Listener = l
		files.Start()
		r.t.Cleanup(files.Close)
	}
	testenv.Await(r.t, site+" answers", func() (any, bool) {
		answer, err := testenv.HTTP.Get(site)
		return err, err == nil && answer.Body.Close() == nil
	})
	switch page {
	case "editor-lock.html":
		r.editByName(site)
	case "game.html":
		r.waitThroughRestart(site)
	default:
		r.t.Errorf("no test visits %s", page)
	}
}

// waitThroughRestart fills the waiting room, restarts permitd, and lets the waiters come back in reverse order.
func (r *reader) waitThroughRestart(site string) {
	r.t.Helper()
	player := opens(r.t, site+"?name=player")
	player.sees("You may play.")
	r.checkCaps(player)
	for i := range 4 {
		opens(r.t, fmt.Sprint(site, "?name=player", i)).sees("You may play.")
	}
	place := func(i int) string { return fmt.Sprintf("You are number %d.", i+1) }
	waiters := make([]*view, 3)
	for i := range waiters {
		waiters[i] = opens(r.t, fmt.Sprint(site, "?name=waiter", i))
		waiters[i].sees(place(i))
		waiters[i].does(chromedp.Evaluate[chromedp.Void](`window.realFetch = fetch; window.failures = 0
			void (window.fetch = async () => (failures++, new Response("no token", {status: 502})))`))
	}

	r.try(0, "permitd serve --tokens tokens.yaml --allow-origin http://localhost:8000")
	for _, waiter := range slices.Backward(waiters) {
		waiter.until(fmt.Sprint("failures > ", waiter.number("failures"))) // The backend fails while permitd is up.
		waiter.sees("Reconnecting")
		waiter.does(chromedp.Evaluate[chromedp.Void](`void (window.fetch = realFetch)`))
		waiter.sees(place(0))
	}
	for i, waiter := range waiters {
		waiter.sees(place(i))
	}
	player.sees("You may play.")

	player.close()
	waiters[0].sees("You may play.")
	for i, waiter := range waiters[1:] {
		waiter.sees(place(i))
	}

	r.try(0, "permitd edit game --max-waiters 1")
	opens(r.t, site+"?name=latecomer").sees("The room is full.")
}

// checkCaps asks for more than the page does, with the token of a visitor who has a seat, while other seats are free.
func (r *reader) checkCaps(player *view) {
	r.t.Helper()
	player.does(chromedp.Evaluate[chromedp.Void](`void fetch("token" + location.search).then(a => a.json()).then(a => window.own = a.token)`))
	player.until("window.own")
	for request, want := range map[string]string{"game": "no_permit", "game=4": "at most 1", "game --ttl 1h": "30s"} {
		got, code := r.run(fmt.Sprintf("permitd acquire %s --wait 0 --token-file <(echo %s)", request, player.says("own")))
		if code == "0" || !strings.Contains(got, want) {
			r.t.Errorf("acquire %s: got the exit code %s and %q, want a refusal with %q", request, code, got, want)
		}
	}
}

// editByName does what the guide to the editor lock lists: the page names the holder, and asks for the lock again after Back.
func (r *reader) editByName(site string) {
	r.t.Helper()
	const locked = `document.querySelector("textarea").disabled`
	anna := opens(r.t, site+"?name=Anna")
	anna.sees("You may edit.")
	ben := opens(r.t, site+"?name=Ben")
	ben.sees("Anna is editing.")
	ben.until(locked)

	anna.does(chromedp.Evaluate[chromedp.Void]("void (window.notReloaded = true)"), chromedp.Navigate(r.ports.Replace("http://localhost:8000/")))
	ben.sees("You may edit.")

	anna.does(chromedp.Evaluate[chromedp.Void]("history.back()"))
	anna.sees("Ben is editing.")
	anna.until(locked)
	if anna.says("String(window.notReloaded)") != "true" {
		r.t.Error("Back loaded the page again, so the back/forward cache was not tested")
	}

	ben.close()
	anna.sees("You may edit.")
	anna.until("!" + locked)
}
