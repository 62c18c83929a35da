package tests

import (
	"encoding/json"
	"testing"
	"time"
)

func TestTheTimelineShowsWhoHeldEachSlotAlsoOfADeletedSemaphore(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.mustRequest("PUT", "semaphores/staging", `{"slots":["staging-a","staging-b","staging-c"]}`)
	v := openTab(t, s.url+"/#/semaphores/staging")
	s.mustRequest("POST", "semaphores/staging/acquire", "ttl=1h&holder=pr-17")
	s.mustRequest("POST", "semaphores/staging/acquire", "ttl=1s&holder=nightly&permits=2")
	var next struct{ Lease string }
	if err := json.Unmarshal([]byte(s.mustRequest("POST", "semaphores/staging/acquire", "ttl=1h&wait=1m&holder=pr-18")), &next); err != nil {
		t.Fatal(err)
	}
	v.click("Who held it before?")
	v.waitForText("3 entries", "staging-c", "expired", "The history is complete since")
	s.mustRequest("POST", "release", "lease="+next.Lease)
	ended := time.Now()
	v.waitUntil(`[...document.querySelectorAll(".track")].map(t => [...t.querySelectorAll("span")].map(s => s.className)).join(";") == "open;ended,lost;lost"`)
	v.click("Earlier")
	v.waitForText("No lease is on record")
	v.evalText(`location.hash = "#/semaphores/staging?view=history&range=10s&until=` + ended.UTC().Format(time.RFC3339Nano) + `"`)
	v.waitForText("pr-17", "released")
	v.pictures("history")

	s.breaksAll("staging")
	s.mustRequest("DELETE", "semaphores/staging", "")
	v.evalText(`location.hash = "#/semaphores/staging"`)
	v.click("who held it")
	v.waitForText("3 entries", "broken")
}
