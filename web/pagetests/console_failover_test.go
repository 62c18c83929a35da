package pagetests

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/redisnode"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server"
)

// serveBesideLeader starts the program as the leader of a Redis, and then a follower in this process.
func serveBesideLeader(t *testing.T) (follower *permitd, signalLeader func(syscall.Signal)) {
	t.Helper()
	testenv.Extended(t)
	program := filepath.Join(build(t), "permitd")
	redis := redistest.Start(t)
	address := testenv.Address(t)
	leader := testenv.Command(program, "serve", "--redis", redis.Addr, "--listen", address, "--advertise", address)
	testenv.NoError(t, leader.Start())
	t.Cleanup(func() {
		_ = leader.Process.Kill()
		_ = leader.Wait()
	})
	testenv.AwaitEqual(t, "the status of /readyz", "200 OK", func() string {
		answer, err := testenv.HTTP.Get("http://" + address + "/readyz")
		if err != nil {
			return err.Error()
		}
		testenv.NoError(t, answer.Body.Close())
		return answer.Status
	})

	node, err := redisnode.New(redisnode.Config{Addr: redis.Addr})
	testenv.NoError(t, err)
	own := testenv.Address(t)
	follower = &permitd{t: t, url: "http://" + own, nodes: []engine.Node{node}}
	follower.start(func(cfg *server.Config) { cfg.Advertise = own })
	return follower, func(signal syscall.Signal) { testenv.NoError(t, leader.Process.Signal(signal)) }
}

// The browser talks to the follower, and the leader is killed while a dialog is open: before the operator confirms, or
// while a request of the dialog is under way. Which server then gets that request is left to chance.
func TestAChangeAcrossAFailoverHappensOnceOrIsSaidToBeUnknown(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		page, button, verb string
		// underWay is the method of the request during which the leader is killed, or "" to kill it earlier.
		underWay string
		// event stands for the change in the list of events.
		event string
	}{
		"before an edit":    {"/semaphores/db", "Edit…", "Save the settings", "", "ttl 30s → 45s"},
		"during an edit":    {"/semaphores/db", "Edit…", "Save the settings", "PUT", "ttl 30s → 45s"},
		"during a rollback": {"/policies/gold", "Roll back…", "Roll back the binding", "PUT", `"action":"switched"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, signalLeader := serveBesideLeader(t)
			for weight := range int64(2) {
				module, _ := constantPolicy(weight + 2)
				s.mustRequest("PUT", "policies/gold", module)
			}
			s.bindPolicy("semaphores/db", followActive, unbound)
			v := openTab(t, s.url+"/#"+c.page)
			v.openDialog(c.button)
			isEdit := c.button == "Edit…"
			if isEdit {
				v.fillField("ttl", "45s")
			}

			if c.underWay == "" {
				signalLeader(syscall.SIGKILL)
				v.click(c.verb)
			} else {
				v.holdRequests(fmt.Sprintf("request.method === %q", c.underWay))
				v.click(c.verb)
				v.waitUntil("window.resume")
				signalLeader(syscall.SIGSTOP)
				v.waitUntil(`(window.fetch = realFetch) && !resume()`)
				// This later request gives the follower the time to pass the first one on.
				v.runActions(chromedp.Evaluate[chromedp.Void](`fetch("healthz").then(() => {})`, chromedp.EvalAwaitPromise))
				signalLeader(syscall.SIGKILL)
			}

			v.waitUntil(`!document.querySelector("dialog button:disabled")`)
			said := v.evalText(`document.querySelector("dialog")?.innerText ?? ""`)
			v.look("result")
			isUnknown := strings.Contains(said, "is unknown")
			if said != "" && !isUnknown {
				t.Fatalf("the dialog says %q, want it closed or an unknown result", said)
			}
			t.Logf("the result is said to be unknown: %t", isUnknown)
			if isUnknown && isEdit {
				v.submitDialog(c.verb)
			}

			events := testenv.AwaitText(t, `"items"`, func() string { return s.mustRequest("GET", "events", "") })
			mustHaveHappened := isEdit || !isUnknown
			if n := strings.Count(events, c.event); n > 1 || n == 0 && mustHaveHappened {
				t.Errorf("got the change %d times, want once: %s", n, events)
			}
			if !isEdit { // The pin comes first, so the earlier version decides whatever became of the activation.
				s.assertDecisions(map[string]string{"db": "2"})
			}
		})
	}
}
