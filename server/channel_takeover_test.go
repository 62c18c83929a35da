package server

import (
	"slices"
	"testing"
)

// A lease is granted, moves to a second request, and is released. If the release may be that of another call, the
// second request must get "lost", or its caller would work on without a permit.
func TestAReleaseIsALossOnlyForAnotherCallWithTheSameKey(t *testing.T) {
	t.Parallel()
	const acquire = `{"type":"acquire","ref":%q,"semaphore":"db","limit":1,"key":"job","call":%q,"attempt":%d}`
	takeOver := func(w *wsClient, _ any) { w.send(acquire, "2", "second", 1) }
	retry := func(w *wsClient, _ any) { w.send(acquire, "2", "first", 2) }
	attach := func(w *wsClient, lease any) { w.send(`{"type":"attach","ref":"2","lease":%q}`, lease) }
	for name, test := range map[string]struct {
		move       func(w *wsClient, lease any)
		reconnects bool
		releaseRef string
		wantLost   bool
	}{
		"the first call releases":              {move: takeOver, releaseRef: "-1", wantLost: true},
		"the first releases after a reconnect": {move: takeOver, reconnects: true, releaseRef: "-1", wantLost: true},
		"either call releases":                 {move: takeOver, releaseRef: "3", wantLost: true},
		"the second call releases":             {move: takeOver, releaseRef: "-2"},
		"a retry releases":                     {move: retry, releaseRef: "3"},
		"a retry releases after a reconnect":   {move: retry, reconnects: true, releaseRef: "3"},
		"an attach releases":                   {move: attach, releaseRef: "3"},
		"an attach releases after a reconnect": {move: attach, reconnects: true, releaseRef: "3"},
	} {
		t.Run(name, func(t *testing.T) {
			s := serve(t)
			w := s.open()
			w.send(acquire, "1", "first", 1)
			lease := w.expect("granted")["lease"]
			if test.reconnects {
				w = s.open()
			}
			test.move(w, lease)
			typesBefore(w, "granted")

			w.send(`{"type":"release","ref":%q,"lease":%q}`, test.releaseRef, lease)
			got := typesBefore(w, "released")
			// A later grant shows that all messages about the release have arrived.
			w.send(`{"type":"acquire","ref":"next","semaphore":"db"}`)
			got = append(got, typesBefore(w, "granted")...)

			if slices.Contains(got, "lost") != test.wantLost {
				t.Errorf(`got the messages %v beside "released", want "lost": %t`, got, test.wantLost)
			}
		})
	}
}

// typesBefore reads up to a message of the type last, and returns the types of the earlier messages.
func typesBefore(w *wsClient, last string) (types []any) {
	w.t.Helper()
	w.startWait()
	for m := w.next(last); m["type"] != last; m = w.next(last) {
		types = append(types, m["type"])
	}
	return types
}
