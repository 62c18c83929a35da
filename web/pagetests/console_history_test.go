package pagetests

import (
	"encoding/json"
	"testing"
	"time"
)

// pr-17 keeps the first slot. nightly takes the other two and expires. Then pr-18 gets the second slot and releases it.
func TestTheTimelineShowsWhoHeldEachSlotAlsoOfADeletedSemaphore(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/staging", `{"slots":["staging-a","staging-b","staging-c"]}`)
	v := openTab(t, s.url+"/#/semaphores/staging")
	s.mustRequest("POST", "semaphores/staging/acquire", "ttl=1h&holder=pr-17")
	s.mustRequest("POST", "semaphores/staging/acquire", "ttl=1s&holder=nightly&permits=2")
	grant := s.mustRequest("POST", "semaphores/staging/acquire", "ttl=1h&wait=1m&holder=pr-18")
	var next struct{ Lease string }
	if err := json.Unmarshal([]byte(grant), &next); err != nil {
		t.Fatal(err)
	}

	// The timeline has a track for each slot, with a bar for each lease, the newest first.
	v.click("Who held it before?")
	v.waitForText("3 entries", "staging-c", "expired", "The history is complete since")
	s.mustRequest("POST", "release", "lease="+next.Lease)
	ended := time.Now().UTC().Format(time.RFC3339Nano)
	const barsByTrack = `[...document.querySelectorAll(".track")]
		.map(track => [...track.querySelectorAll("span")].map(bar => bar.className)).join(";")`
	v.waitUntil(barsByTrack + ` == "open;ended,lost;lost"`)

	// A button or the address chooses another range of time.
	v.click("Earlier")
	v.waitForText("No lease is on record")
	v.evalText(`location.hash = "#/semaphores/staging?view=history&range=10s&until=` + ended + `"`)
	v.waitForText("pr-17", "released")
	v.pictures("history")

	// The last lease is broken, and the history outlives the semaphore.
	s.breaksAll("staging")
	s.mustRequest("DELETE", "semaphores/staging", "")
	v.evalText(`location.hash = "#/semaphores/staging"`)
	v.click("who held it")
	v.waitForText("3 entries", "broken")
}
