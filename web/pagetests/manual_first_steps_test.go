package pagetests

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/engine/testenv"
)

// These tests run the examples that a newcomer meets first. newReader opens a shell in an empty directory. r.mustRun
// runs a command there against a permitd, and returns its output. Its first argument is only a line number for
// failures.

func TestAServerThatIsNotInstalledSuggestsACommandThatWorks(t *testing.T) {
	t.Parallel()
	bin := build(t)
	r := newReader(t, bin)
	r.run("cp -R " + bin + " 'my build'")
	_, suggestion, _ := strings.Cut(r.serve("env PATH=/nowhere 'my build/permitd'"), "Try it: ")
	suggestion = strings.Replace(suggestion, "sleep 10", "/bin/echo ran", 1)
	if got, _ := r.run("cd /; PATH=/nowhere " + suggestion); !strings.HasSuffix(got, "ran\n") {
		t.Errorf("%s: got %q, want it to run", suggestion, got)
	}
}

// quickStart returns the three lines of the README's example with curl.
func quickStart(t *testing.T) (acquire, response, release string) {
	blocks := blocksOf(readPage(t, "../../README.md"))
	example := slices.IndexFunc(blocks, func(b block) bool { return strings.HasPrefix(b.text, "$ curl") })
	if example < 0 {
		t.Fatal("README.md has no example with curl, want one in its quick start")
	}
	lines := strings.Split(blocks[example].text, "\n")
	return strings.TrimPrefix(lines[0], "$ "), lines[1], strings.TrimPrefix(lines[2], "$ ")
}

func TestTheQuickStartAcquiresReleasesAndPrintsARefusal(t *testing.T) {
	t.Parallel()
	testenv.Need(t, "curl")
	r := newReader(t, build(t))
	acquire, response, release := quickStart(t)
	var shown, grant map[string]any
	testenv.NoError(t, json.Unmarshal([]byte(strings.Replace(response, ", …", "", 1)), &shown))

	testenv.NoError(t, json.Unmarshal([]byte(r.mustRun(0, acquire)), &grant))
	for field, want := range shown {
		if got := grant[field]; !fits(fmt.Sprint(got), fmt.Sprint(want), false) {
			t.Errorf("got the %s %v, want %v", field, got, want)
		}
	}

	released := r.mustRun(0, strings.Replace(release, fmt.Sprint(shown["lease"]), fmt.Sprint(grant["lease"]), 1))
	if held := r.mustRun(0, "permitd ps | cat"); held != "" {
		t.Errorf("after the response %s, got the leases %q, want none", released, held)
	}

	refusal := r.mustRun(0, "permitd acquire hello=2 --limit 2 --ttl 1h >/dev/null; "+acquire+" -d wait=0")
	if want := "2 of 2 permits of hello are in use"; !strings.Contains(refusal, want) {
		t.Errorf("on a full semaphore, got %s, want %q in it", refusal, want)
	}
}

func TestTheWebRouteOfTheREADMERefusesAUsersFourthSearch(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	r.save("../../README.md", "app.py")

	got := r.mustRun(0, `python -c 'from app import app
for user in ["192.0.2.1"] * 4 + ["192.0.2.2"]:
    print(app.test_client().get("/search", environ_base={"REMOTE_ADDR": user}).status_code, end=" ")'`)

	if want := "200 200 200 429 200"; got != want {
		t.Errorf("for four searches of one user and one of another, got %q, want %q", got, want)
	}
}

func TestTheFirstPagesWorkInOrderOnOneServer(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	for _, file := range []string{
		"../../README.md", "../docs/tutorial.md", "../docs/limits.md", "../docs/leases.md", "../docs/rates.md",
		"../docs/run.md", "../docs/semaphores.md", "../docs/queue.md",
	} {
		r.followFile(file)
		if t.Failed() {
			t.Fatalf("%s does not work after the pages before it", file)
		}
		r.stopServer() // A page may end on make quorum. The next command starts the single server with its data again.
	}

	// The README's semaphore hello is not declared, so it is sure to exist only while its permits are held.
	firstCall, _, _ := quickStart(t)
	for range 2 {
		r.mustRun(0, firstCall+" -d ttl=1h")
	}
	url := r.ports.Replace("http://127.0.0.1:7707")
	console := openTab(t, url+"/#/try")
	console.click("Take a permit")
	console.waitForText("You hold slot 0.")
	openTab(t, url+"/docs/explorer").sendExplorerExamples()
}

// save writes one file of a page, with the replacements of a strings.Replacer.
func (r *manualRunner) save(page, name string, replacements ...string) {
	for _, b := range blocksOf(readPage(r.t, page)) {
		if b.note == name {
			b.text = strings.NewReplacer(replacements...).Replace(b.text)
			r.follow(b)
		}
	}
}

// webSocketExamples has the command that runs each page's example. Its second word is the example's file.
var webSocketExamples = map[string]string{"../../README.md": "node hold.mjs", holderPage: "python hold.py"}

func TestTheWebSocketExamplesWaitOrSayWhyNot(t *testing.T) {
	t.Parallel()
	for page, command := range webSocketExamples {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			r := newReader(t, build(t))
			r.save(page, strings.Fields(command)[1], "csv-exports", "exports")

			// All permits are taken, and are released once the example waits.
			r.mustRun(0, "lease=$(permitd acquire exports=5 --limit 5 --ttl 1h)")
			const onceItWaits = "until permitd queue exports | grep -q .; do sleep 0.1; done; "
			got := r.mustRun(0, command+" & "+onceItWaits+`permitd release "$lease" >/dev/null; wait $!`)
			if got != "exporting" {
				t.Errorf("after a wait, got %q, want exporting", got)
			}

			// With a wait of 0 s, the example is refused.
			r.save(page, strings.Fields(command)[1], "csv-exports", "exports", `"1h"`, `"0s"`)
			got = r.mustRun(0, "permitd acquire exports=5 --ttl 1h >/dev/null; "+command+`; echo "exit $?"`)
			if !strings.Contains(got, "5 of 5 permits") || !strings.HasSuffix(got, "exit 1") {
				t.Errorf("after a refusal, got %q, want the reason and exit 1", got)
			}
		})
	}
}

// A reverse proxy may close its WebSockets cleanly when it reloads.
func TestTheWebSocketExamplesFailIfTheOtherSideCloses(t *testing.T) {
	t.Parallel()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ws, err := (&websocket.Upgrader{Subprotocols: []string{"permitd.v1"}}).Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer func() { _ = ws.Close() }()
		_, _, _ = ws.ReadMessage()
		_ = ws.WriteMessage(websocket.CloseMessage, websocket.FormatCloseMessage(websocket.CloseGoingAway, ""))
		_, _, _ = ws.ReadMessage()
	}))
	defer proxy.Close()
	r := newReader(t, build(t))
	for page, command := range webSocketExamples {
		r.save(page, strings.Fields(command)[1], "127.0.0.1:7707", proxy.Listener.Addr().String())
		got := r.mustRun(0, command+`; echo "exit $?"`)
		if !strings.Contains(got, "Error: no connection to permitd") || !strings.HasSuffix(got, "exit 1") {
			t.Errorf("%s: got %q, want the reason and exit 1", command, got)
		}
	}
}

func TestThePythonHolderStopsItsWorkWhenItLosesThePermit(t *testing.T) {
	t.Parallel()
	r := newReader(t, build(t))
	r.save(holderPage, "hold.py", "sleep(1)", "sleep(3600)")
	r.mustRun(0, "python -u hold.py >hold.log 2>&1 & until grep -qs exporting hold.log; do sleep 0.1; done")
	got := r.mustRun(0, `permitd break exports "$(permitd ps | cut -f 2)" --yes; ! wait $! && cat hold.log`)
	if !strings.Contains(got, `"reason":"broken"`) {
		t.Errorf("got %q, want it to end with the reason of the loss", got)
	}
}
