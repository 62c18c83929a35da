package server

import "testing"

// These tests cover how messages are read from WebSocket frames, and packed into them. s.open opens a lease channel, on
// which expect awaits a message of the given type.

// Each message has the name of another type in a field that comes before its own type.
func TestTheOrderOfFieldsDoesNotMatter(t *testing.T) {
	t.Parallel()
	w := serve(t).open()
	w.send(`{"ref":"acquire","type":"ping"}`)
	w.expect("pong")
	w.send(`{"semaphore":"release","limit":1,"ref":"1","type":"acquire"}`)
	lease := w.expect("granted")["lease"]
	w.send(`{"ref":"release","type":"renew","lease":"%s"}`, lease)
	w.expect("renewed")
}
