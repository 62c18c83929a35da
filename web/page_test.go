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
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// visit opens an example page of the documentation in several tabs.
func (r *manualRunner) visit(page string) {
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
		defer files.Close()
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
func (r *manualRunner) waitThroughRestart(site string) {
	r.t.Helper()
	player := openTab(r.t, site+"?name=player")
	player.waitForText("You may play.")
	r.checkCaps(player)
	for i := range 4 {
		openTab(r.t, fmt.Sprint(site, "?name=player", i)).waitForText("You may play.")
	}
	place := func(i int) string { return fmt.Sprintf("You are number %d.", i+1) }
	waiters := make([]*browserTab, 3)
	for i := range waiters {
		waiters[i] = openTab(r.t, fmt.Sprint(site, "?name=waiter", i))
		waiters[i].waitForText(place(i))
		waiters[i].runActions(chromedp.Evaluate[chromedp.Void](`window.realFetch = fetch; window.failures = 0
			void (window.fetch = async () => (failures++, new Response("no token", {status: 502})))`))
	}

	r.mustRun(0, "permitd serve --tokens tokens.yaml --allow-origin http://localhost:8000")
	for _, waiter := range slices.Backward(waiters) {
		waiter.waitUntil(fmt.Sprint("failures > ", waiter.evalNumber("failures"))) // The backend fails while permitd is up.
		waiter.waitForText("Reconnecting")
		waiter.runActions(chromedp.Evaluate[chromedp.Void](`void (window.fetch = realFetch)`))
		waiter.waitForText(place(0))
	}
	for i, waiter := range waiters {
		waiter.waitForText(place(i))
	}
	player.waitForText("You may play.")

	player.close()
	waiters[0].waitForText("You may play.")
	for i, waiter := range waiters[1:] {
		waiter.waitForText(place(i))
	}

	r.mustRun(0, "permitd edit game --max-waiters 1")
	openTab(r.t, site+"?name=latecomer").waitForText("The room is full.")
}

// checkCaps asks for more than the page does, with the token of a visitor who has a seat, while other seats are free.
func (r *manualRunner) checkCaps(player *browserTab) {
	r.t.Helper()
	player.runActions(chromedp.Evaluate[chromedp.Void](`void fetch("token" + location.search).then(a => a.json()).then(a => window.own = a.token)`))
	player.waitUntil("window.own")
	for request, want := range map[string]string{"game": "no_permit", "game=4": "at most 1", "game --ttl 1h": "30s"} {
		got, code := r.run(fmt.Sprintf("permitd acquire %s --wait 0 --token-file <(echo %s)", request, player.evalText("own")))
		if code == "0" || !strings.Contains(got, want) {
			r.t.Errorf("acquire %s: got the exit code %s and %q, want a refusal with %q", request, code, got, want)
		}
	}
}

// editByName does what the guide to the editor lock lists: the page names the holder, and asks for the lock again after Back.
func (r *manualRunner) editByName(site string) {
	r.t.Helper()
	const locked = `document.querySelector("textarea").disabled`
	anna := openTab(r.t, site+"?name=Anna")
	anna.waitForText("You may edit.")
	ben := openTab(r.t, site+"?name=Ben")
	ben.waitForText("Anna is editing.")
	ben.waitUntil(locked)

	anna.runActions(chromedp.Evaluate[chromedp.Void]("void (window.notReloaded = true)"), chromedp.Navigate(r.ports.Replace("http://localhost:8000/")))
	ben.waitForText("You may edit.")

	anna.runActions(chromedp.Evaluate[chromedp.Void]("history.back()"))
	anna.waitForText("Ben is editing.")
	anna.waitUntil(locked)
	if anna.evalText("String(window.notReloaded)") != "true" {
		r.t.Error("Back loaded the page again, so the back/forward cache was not tested")
	}

	ben.close()
	anna.waitForText("You may edit.")
	anna.waitUntil("!" + locked)
	anna.close()
}

// reactApp shows the hook's state. show mounts the component with the name of a lock, or unmounts it without one.
const reactApp = `
import {createElement, StrictMode} from "react"
import {flushSync} from "react-dom"
import {createRoot} from "react-dom/client"
import {Permitd} from %q
import {useLock} from "./use-lock.js"

const permits = new Permitd(%q)
function Editor({name}) {
  const {lease, error} = useLock(permits, name)
  window.lease = lease
  return error ? error.kind : lease ? "editing " + lease.permits[0].semaphore : "waiting"
}
const root = createRoot(document.querySelector("main"))
window.show = name => flushSync(() => {
  root.render(createElement(StrictMode, null, name ? createElement(Editor, {name}) : "unmounted"))
})
`

// serveReactApp bundles reactApp with the manual's hook and React's development build, in which StrictMode mounts twice.
func serveReactApp(t *testing.T) (s *permitd, site string) {
	t.Helper()
	const modules = "../deploy/clients/.venv/node_modules"
	testenv.Need(t, modules+"/.bin/bun")
	dir := t.TempDir()
	files := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(files.Close)
	s = serve(t, func(c *server.Config) { c.AllowOrigins = []string{files.URL} })
	blocks := blocksOf(readPage(t, "docs/browser.md"))
	for name, text := range map[string]string{
		"use-lock.js": blocks[slices.IndexFunc(blocks, func(b block) bool { return b.note == "use-lock.js" })].text,
		"app.js":      fmt.Sprintf(reactApp, abs(t, "static/permitd.js"), s.url),
		// Without the first script, React advertises its tools in the console.
		"index.html": `<!doctype html><main></main><script>__REACT_DEVTOOLS_GLOBAL_HOOK__ = {isDisabled: true}</script>
			<script type="module" src="bundle.js"></script>`,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	bundle := testenv.Command(abs(t, modules+"/.bin/bun"), "build", "app.js", "--outfile", "bundle.js")
	bundle.Dir = dir
	bundle.Env = append(os.Environ(), "NODE_PATH="+abs(t, modules), "NODE_ENV=development", "DO_NOT_TRACK=1")
	if said, err := bundle.CombinedOutput(); err != nil {
		t.Fatalf("bundling the app: %v\n%s", err, said)
	}
	return s, files.URL
}

func TestTheReactHookHoldsItsLockOnlyWhileMountedUnderStrictMode(t *testing.T) {
	t.Parallel()
	s, site := serveReactApp(t)
	anna, ben := openTab(t, site), openTab(t, site)
	show := func(v *browserTab, script, want string) {
		t.Helper()
		v.waitUntil("window.show")
		v.runActions(chromedp.Evaluate[chromedp.Void](script))
		v.waitForText(want)
	}
	await := func(name, list string, want int) {
		t.Helper()
		testenv.AwaitEqual(t, "the number of "+list+" of "+name, want, func() int {
			return strings.Count(s.mustRequest("GET", "semaphores/"+name+"/"+list, ""), `"id":`)
		})
	}

	show(anna, `show("a")`, "editing a")
	show(anna, `for (let i = 0; i < 10; i++) { show(); show("a") }`, "editing a")
	show(ben, `show("a")`, "waiting")
	await("a", "waiters", 1)
	show(ben, `show()`, "unmounted")
	await("a", "waiters", 0)

	show(ben, `show("a")`, "waiting")
	show(anna, `show("b")`, "editing b")
	ben.waitForText("editing a")

	lost := ben.evalText("lease.id")
	s.breaksAll("a")
	ben.waitUntil(fmt.Sprintf("lease && lease.id !== %q", lost))

	s.mustRequest("POST", "semaphores/c/acquire", "limit=2&ttl=1h")
	show(ben, `show("c")`, "limit_mismatch")
	show(ben, `show("b")`, "waiting")
	show(ben, `show()`, "unmounted")
	show(anna, `show()`, "unmounted")
	await("a", "leases", 0)
	await("b", "leases", 0)
	await("b", "waiters", 0)
}
