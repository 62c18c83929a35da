package pagetests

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

// These tests run the manual's examples for browsers: an editor's lock, a game's waiting room, and a React hook. A
// manualRunner has a shell with a permitd, and r.ports replaces the manual's ports by free ones.

// visit tests an example page of the manual in several tabs. The test of the manual's commands calls it.
func (r *manualRunner) visit(page string) {
	r.t.Helper()
	site := r.ports.Replace("http://localhost:8000/")
	// Once the manual has shown backend.go, that program serves the page. Until then, a file server has to.
	_, err := os.Stat(filepath.Join(r.dir, "backend.go"))
	if hasBackend := err == nil; !hasBackend {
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
		r.checkEditorLock(site)
	case "game.html":
		r.checkWaitingRoom(site)
	default:
		r.t.Errorf("no test visits %s", page)
	}
}

// runScript runs JavaScript in the tab, and discards its value.
func (b *browserTab) runScript(script string) {
	b.t.Helper()
	b.runActions(chromedp.Evaluate[chromedp.Void](script))
}

// The first script makes a page's requests for a token fail, and counts them in failures. The second undoes that.
const (
	breakTokenFetch = `window.realFetch = fetch; window.failures = 0
		void (window.fetch = async () => (failures++, new Response("no token", {status: 502})))`
	repairTokenFetch = `void (window.fetch = realFetch)`
)

// checkWaitingRoom checks that the waiters of game.html keep their order through a restart of permitd.
func (r *manualRunner) checkWaitingRoom(site string) {
	r.t.Helper()
	// Five players take all seats, and three more visitors wait.
	player := openTab(r.t, site+"?name=player")
	player.waitForText("You may play.")
	r.checkTokenLimits(player)
	for i := range 4 {
		openTab(r.t, fmt.Sprint(site, "?name=player", i)).waitForText("You may play.")
	}
	positionText := func(i int) string { return fmt.Sprintf("You are number %d.", i+1) }
	waiters := make([]*browserTab, 3)
	for i := range waiters {
		waiters[i] = openTab(r.t, fmt.Sprint(site, "?name=waiter", i))
		waiters[i].waitForText(positionText(i))
		waiters[i].runScript(breakTokenFetch)
	}

	// permitd restarts. The waiters get tokens again in reverse order, so each returns to the front of the queue.
	r.mustRun(0, "permitd serve --tokens tokens.yaml --allow-origin http://localhost:8000")
	for _, waiter := range slices.Backward(waiters) {
		failuresSoFar := waiter.evalNumber("failures")
		waiter.waitUntil(fmt.Sprint("failures > ", failuresSoFar)) // The backend fails while permitd is up.
		waiter.waitForText("Reconnecting")
		waiter.runScript(repairTokenFetch)
		waiter.waitForText(positionText(0))
	}

	// All have their old positions, and the player still has a seat.
	for i, waiter := range waiters {
		waiter.waitForText(positionText(i))
	}
	player.waitForText("You may play.")

	// When the player leaves, the first waiter gets the seat and the others move up.
	player.close()
	waiters[0].waitForText("You may play.")
	for i, waiter := range waiters[1:] {
		waiter.waitForText(positionText(i))
	}

	// A full queue refuses the next visitor.
	r.mustRun(0, "permitd edit game --max-waiters 1")
	openTab(r.t, site+"?name=latecomer").waitForText("The room is full.")
}

// checkTokenLimits checks that a player's token gets no more than the page asks for, even while other seats are free.
func (r *manualRunner) checkTokenLimits(player *browserTab) {
	r.t.Helper()
	player.runScript(`void fetch("token" + location.search).then(a => a.json()).then(a => window.own = a.token)`)
	player.waitUntil("window.own")
	token := player.evalText("own")

	for name, tc := range map[string]struct{ args, wantRefusal string }{
		"a second seat":      {args: "game", wantRefusal: "no_permit"},
		"four seats at once": {args: "game=4", wantRefusal: "at most 1"},
		"a longer TTL":       {args: "game --ttl 1h", wantRefusal: "30s"},
	} {
		got, code := r.run(fmt.Sprintf("permitd acquire %s --wait 0 --token-file <(echo %s)", tc.args, token))

		if code == "0" || !strings.Contains(got, tc.wantRefusal) {
			r.t.Errorf("%s: got the exit code %s and %q, want a refusal with %q", name, code, got, tc.wantRefusal)
		}
	}
}

// checkEditorLock checks that editor-lock.html names the holder, and asks for the lock again after Back.
func (r *manualRunner) checkEditorLock(site string) {
	r.t.Helper()
	const locked = `document.querySelector("textarea").disabled`
	anna := openTab(r.t, site+"?name=Anna")
	anna.waitForText("You may edit.")
	ben := openTab(r.t, site+"?name=Ben")
	ben.waitForText("Anna is editing.")
	ben.waitUntil(locked)

	// Anna goes to another page, which releases her lock.
	anna.runScript("void (window.notReloaded = true)")
	anna.runActions(chromedp.Navigate(r.ports.Replace("http://localhost:8000/")))
	ben.waitForText("You may edit.")

	// She comes back, and has to wait.
	anna.runScript("history.back()")
	anna.waitForText("Ben is editing.")
	anna.waitUntil(locked)
	if anna.evalText("String(window.notReloaded)") != "true" {
		r.t.Error("Back loaded the page again, so the back/forward cache was not tested")
	}

	// Ben closes his tab, and she gets the lock.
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

// serveReactApp bundles reactApp with the manual's hook and React's development build, where StrictMode mounts twice.
func serveReactApp(t *testing.T) (s *permitd, site string) {
	t.Helper()
	const modules = "../../deploy/clients/.venv/node_modules"
	testenv.Need(t, modules+"/.bin/bun")
	dir := t.TempDir()
	files := httptest.NewServer(http.FileServer(http.Dir(dir)))
	t.Cleanup(files.Close)
	s = serve(t, func(c *server.Config) { c.AllowOrigins = []string{files.URL} })
	blocks := blocksOf(readPage(t, "../docs/javascript.md"))
	for name, text := range map[string]string{
		"use-lock.js": blocks[slices.IndexFunc(blocks, func(b block) bool { return b.note == "use-lock.js" })].text,
		"app.js":      fmt.Sprintf(reactApp, abs(t, "../static/permitd.js"), s.url),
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
	runAndAwaitText := func(tab *browserTab, script, want string) {
		t.Helper()
		tab.waitUntil("window.show")
		tab.runScript(script)
		tab.waitForText(want)
	}
	awaitCount := func(name, list string, want int) {
		t.Helper()
		testenv.AwaitEqual(t, "the number of "+list+" of "+name, want, func() int {
			return strings.Count(s.mustRequest("GET", "semaphores/"+name+"/"+list, ""), `"id":`)
		})
	}

	// Mounting takes the lock, also after ten quick remounts.
	runAndAwaitText(anna, `show("a")`, "editing a")
	runAndAwaitText(anna, `for (let i = 0; i < 10; i++) { show(); show("a") }`, "editing a")

	// A second tab waits exactly once, and leaves the queue when it unmounts.
	runAndAwaitText(ben, `show("a")`, "waiting")
	awaitCount("a", "waiters", 1)
	runAndAwaitText(ben, `show()`, "unmounted")
	awaitCount("a", "waiters", 0)

	// Changing the name releases the old lock.
	runAndAwaitText(ben, `show("a")`, "waiting")
	runAndAwaitText(anna, `show("b")`, "editing b")
	ben.waitForText("editing a")

	// When an operator breaks the lease, the hook gets a new one.
	lost := ben.evalText("lease.id")
	s.breaksAll("a")
	ben.waitUntil(fmt.Sprintf("lease && lease.id !== %q", lost))

	// The hook shows an error, here because c has the limit 2 and is no lock. Another name clears the error.
	s.mustRequest("POST", "semaphores/c/acquire", "limit=2&ttl=1h")
	runAndAwaitText(ben, `show("c")`, "limit_mismatch")
	runAndAwaitText(ben, `show("b")`, "waiting")

	// Unmounting leaves nothing behind.
	runAndAwaitText(ben, `show()`, "unmounted")
	runAndAwaitText(anna, `show()`, "unmounted")
	awaitCount("a", "leases", 0)
	awaitCount("b", "leases", 0)
	awaitCount("b", "waiters", 0)
}
