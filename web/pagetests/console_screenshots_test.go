package pagetests

import (
	"context"
	"encoding/json"
	"flag"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/server"
	"github.com/permitd/permitd/server/client"
)

var sceneTime = flag.Duration("screenshots", 0, "play the scene for this long, and then write the manual's screenshots")

// scene is a cluster with a few everyday semaphores, and their callers.
type scene struct {
	*permitd
	client  *client.Client
	waiters sync.WaitGroup
}

func newScene(t *testing.T) *scene {
	var release struct{ Version string }
	if err := json.Unmarshal(readPage(t, "../static/package.json"), &release); err != nil {
		t.Fatal(err)
	}
	nodes := []engine.Node{
		quorum.NewMemory("redis-1:6379"), quorum.NewMemory("redis-2:6379"), quorum.NewMemory("redis-3:6379"),
	}
	s := &scene{permitd: serveOn(t, nodes, func(c *server.Config) { c.Version = release.Version })}
	var err error
	s.client, err = client.New(client.Config{URL: s.url})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.waiters.Wait()
		s.client.Close()
	})
	s.mustRequest("PUT", "semaphores/db", `{"limit":10,"description":"connections of batch jobs"}`)
	s.mustRequest("PUT", "semaphores/gpu", `{"limit":8,"policy":{"name":"builtin:size","config":"gigabytes 80"}}`)
	s.mustRequest("PUT", "semaphores/deploy%2Fshop", `{"limit":1}`)
	s.mustRequest("PUT", "semaphores/staging", `{"slots":["red","green","blue"]}`)
	s.mustRequest("PUT", "semaphores/llm", `{"budgets":{"tokens":{"rate":"2M/1m"}}}`)
	return s
}

func (s *scene) hold(semaphore, holder string, permits int) *client.Lease {
	s.t.Helper()
	lease, err := s.client.Acquire(s.t.Context(), semaphore, client.Request{
		Holder: holder, Permits: permits, Wait: client.NoWait,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return lease
}

// queue lets a request wait until the test ends.
func (s *scene) queue(semaphore, holder string, permits int) {
	s.waiters.Go(func() {
		// The test's end cancels it.
		_, _ = s.client.Acquire(s.t.Context(), semaphore, client.Request{Holder: holder, Permits: permits})
	})
}

// play fills the charts. The traffic is the same in every run.
func (s *scene) play(duration time.Duration) {
	const step = 5 * time.Second
	random := rand.New(rand.NewPCG(7, 7))
	for range duration / step {
		lease := s.hold("db", "import", 1+random.IntN(9))
		for range random.IntN(8) {
			s.mustRequest("POST", "semaphores/llm/consume", "cost.tokens=2000")
		}
		time.Sleep(step)
		if err := lease.Release(); err != nil {
			s.t.Fatal(err)
		}
	}
}

// shoot writes the top of the page into the manual's pictures, if the flag -screenshots asks for that.
func (v *browserTab) shoot(name string, height int64) {
	v.t.Helper()
	if *sceneTime == 0 {
		return
	}
	v.runActions(window(1280, height))
	time.Sleep(6 * time.Second) // The charts get a sample every five seconds.
	ctx, cancel := context.WithTimeout(v.ctx, waitTimeout)
	defer cancel()
	png, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err == nil {
		err = os.WriteFile("../docs/pictures/console-"+name+".png", png, 0o644)
	}
	if err != nil {
		v.t.Error(err)
	}
}

// `make screenshots` runs this test with the flag -screenshots. Without the flag, the test only checks that the pages
// show what stepping-in.md says.
func TestTheSceneOfTheScreenshotsShowsWhatTheManualSays(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	v := openTab(t, s.url)
	s.hold("gpu", "training", 6)
	s.hold("staging", "build-1041", 1)
	s.play(*sceneTime)
	s.hold("db", "nightly-export", 4)
	s.hold("db", "search-reindex", 3)
	s.hold("db", "invoices", 2)
	s.hold("db", "backup", 1)
	s.hold("deploy/shop", "build-1040", 1)
	s.mustRequest("POST", "semaphores/llm/consume", `{"cost":{"tokens":1400000}}`)
	s.queue("db", "weekly-report", 3)
	v.waitForText("10 of 10", "deploy/shop", "llm")
	s.queue("db", "cleanup", 1)
	v.shoot("overview", 390)

	v.runActions(chromedp.Navigate(s.url + "/#/semaphores/db"))
	v.waitForText("Full.", "nightly-export", "backup", "weekly-report", "cleanup")
	v.shoot("semaphore", 815)

	v.click("Try it")
	v.click("Take a permit")
	v.waitForText("You hold slot 0.")
	s.hold("playground", "curl", 1)
	s.hold("playground", "Browser tab", 1)
	s.queue("playground", "python", 1)
	v.waitForText("All 3 permits are taken, and 1 waits.")
	v.shoot("try", 480)
}

// The shadow gold doubles the weight of other tiers, and denies them when less than a quarter is free.
func TestTheSceneOfTheScreenshotsShowsTheComparisonOfAShadow(t *testing.T) {
	t.Parallel()
	s := newScene(t)
	s.mustRequest("PUT", "policies/gold", string(readPage(t, "../../policies/guests/c/gold.wasm")))
	s.mustRequest("PATCH", "semaphores/db", `{"shadow":{"name":"gold","timeout":"500ms"}}`)
	v := openTab(t, s.url+"/#/policies/gold")

	s.hold("db", "nightly-export", 4)
	s.hold("db", "search-reindex", 3)
	s.mustRequest("POST", "semaphores/db/acquire", "holder=checkout&attr.tier=gold")
	s.hold("db", "backup", 1)

	v.waitForText("4 of 4 requests", "Different weight", "Different priority", "Refused, was allowed")
	v.shoot("shadow", 545)
}
