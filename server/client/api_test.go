package client

import (
	"fmt"
	"net/http"
	"testing"
)

func TestAnEventHasThePreviousPolicyAndStaysComparable(t *testing.T) {
	c := clientOfHandler(t, "http://a.test", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"items":[{"id":"1","previous_policy":{"name":"gold","config":"tier a"}}]}`)
	})

	events, err := c.Events(t.Context(), "")

	if err != nil || len(events) != 1 {
		t.Fatalf("got %+v, %v; want one event", events, err)
	}
	want := Event{ID: "1", PreviousPolicy: PreviousPolicy{Name: "gold", Config: "tier a"}}
	if events[0] != want {
		t.Errorf("got %+v, want %+v", events[0], want)
	}
}
