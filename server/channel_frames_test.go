package server

import (
	"fmt"
	"strings"
	"testing"
)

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

func TestAFrameHasSeveralMessagesOnlyByAgreement(t *testing.T) {
	t.Parallel()
	s := serve(t)

	// Without the subprotocol permitd.lines, a newline is only white space.
	plain := s.open()
	plain.send("{\n%s\n}", `"type":"ping","ref":"1"`)
	plain.expect("pong")

	// With it, each line is a message. One frame has an invalid message with the ref 0, and then many pings.
	const pings = 900 // Their responses fill several frames.
	lines := []string{`{"type":"unknown","ref":"0"}`}
	for i := range pings {
		lines = append(lines, fmt.Sprintf(`{"type":"ping","ref":"%d"}`, i+1))
	}
	w := s.open("Sec-WebSocket-Protocol: permitd.lines, permitd.v1")
	w.send("%s\n", strings.Join(lines, "\n"))

	// The responses come in order, in frames of a bounded size.
	w.startWait()
	for next := 0; next <= pings; {
		_, frame, err := w.ReadMessage()
		if err != nil || len(frame) > 2*frameFull {
			t.Fatalf("answer %d: got a frame of %d bytes, %v; want at most %d bytes", next, len(frame), err,
				2*frameFull)
		}
		for line := range strings.SplitSeq(string(frame), "\n") {
			if strings.Contains(line, `"welcome"`) {
				continue
			}
			inOrder := strings.Contains(line, fmt.Sprintf(`"ref":"%d"`, next))
			wantPong := next > 0
			if !inOrder || strings.Contains(line, "pong") != wantPong {
				t.Fatalf("got %s, want the ref %d, and a pong for every ref but 0", line, next)
			}
			next++
		}
	}
}
