package client

import "testing"

// A server refuses a field that it does not know, even if that is false.
func TestAMessageLeavesOutTheOptionsThatAreNotSet(t *testing.T) {
	for want, m := range map[string]any{
		`{"type":"","ref":""}`:                       &acquireMessage{},
		`{"type":"","ref":"","lease":"","grace":""}`: &attachMessage{},
		`{"type":"","ref":"","lease":""}`:            &releaseMessage{},
		`{"type":"","ref":"","of":""}`:               &cancelMessage{},
	} {
		if got := string(encode(m)); got != want {
			t.Errorf("got %s for an empty %T, want %s", got, m, want)
		}
	}
}
