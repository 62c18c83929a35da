package server

import (
	"fmt"
	"strings"
	"testing"
)

func TestTheOrderOfFieldsDoesNotMatter(t *testing.T) {
	t.Parallel()
	w := serve(t).open()
	w.send(`{"ref":"acquire","type":"ping"}`)
	w.expect("pong")
	w.send(`{"semaphore":"release","limit":1,"ref":"1","type":"acquire"}`)
	w.send(`{"ref":"release","type":"renew","lease":"%s"}`, w.expect("granted")["lease"])
	w.expect("renewed")
}

func TestAFrameHasSeveralMessagesOnlyByAgreement(t *testing.T) {
	t.Parallel()
	s := serve(t)
	plain := s.open()
	plain.send("{\n%s\n}", `"type":"ping","ref":"1"`)
	plain.expect("pong")

	const pings = 900 // their answers fill several frames
	lines := []string{`{"type":"unknown","ref":"0"}`}
	for i := range pings {
		lines = append(lines, fmt.Sprintf(`{"type":"ping","ref":"%d"}`, i+1))
	}
	w := s.open("Sec-WebSocket-Protocol: permitd.lines, permitd.v1")
	w.send("%s\n", strings.Join(lines, "\n"))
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
			if !strings.Contains(line, fmt.Sprintf(`"ref":"%d"`, next)) || strings.Contains(line, "pong") != (next > 0) {
				t.Fatalf("got %s, want the ref %d, and a pong for every ref but 0", line, next)
			}
			next++
		}
	}
}
