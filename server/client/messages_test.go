package client

import "testing"

// A server refuses a field that it does not know, even if that is false. With encoding/json/v2, a number or a boolean
// needs the tag omitzero, because omitempty keeps it.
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
