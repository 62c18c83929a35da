package web

import (
	"encoding/json"
	"testing"
	"time"
)

func TestTheTimelineShowsWhoHeldEachSlotAlsoOfADeletedSemaphore(t *testing.T) {
	t.Parallel()
	s := serve(t)
	s.asks("PUT", "semaphores/staging", `{"slots":["staging-a","staging-b","staging-c"]}`)
	v := opens(t, s.url+"/#/semaphores/staging")
	s.asks("POST", "semaphores/staging/acquire", "ttl=1h&holder=pr-17")
	s.asks("POST", "semaphores/staging/acquire", "ttl=1s&holder=nightly&permits=2")
	var next struct{ Lease string }
	if err := json.Unmarshal([]byte(s.asks("POST", "semaphores/staging/acquire", "ttl=1h&wait=1m&holder=pr-18")), &next); err != nil {
		t.Fatal(err)
	}
	v.clicks("Who held it before?")
	v.sees("3 entries", "staging-c", "expired", "The history is complete since")
	s.asks("POST", "release", "lease="+next.Lease)
	ended := time.Now()
	v.until(`[...document.querySelectorAll(".track")].map(t => [...t.querySelectorAll("span")].map(s => s.className)).join(";") == "open;ended,lost;lost"`)
	v.clicks("Earlier")
	v.sees("No lease is on record")
	v.says(`location.hash = "#/semaphores/staging?view=history&range=10s&until=` + ended.UTC().Format(time.RFC3339Nano) + `"`)
	v.sees("pr-17", "released")
	v.pictures("history")

	s.breaksAll("staging")
	s.asks("DELETE", "semaphores/staging", "")
	v.says(`location.hash = "#/semaphores/staging"`)
	v.clicks("who held it")
	v.sees("3 entries", "broken")
}
