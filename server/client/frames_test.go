package client_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/client"
	"github.com/permitd/permitd/server/internal/api"
)

// joiningServer selects protocol, sends afterWelcome in the frame of its welcome, and passes each frame to serve.
func joiningServer(protocol, afterWelcome string, serve func(ws *websocket.Conn, frame []byte)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ws, err := (&websocket.Upgrader{Subprotocols: []string{protocol}}).Upgrade(w, r, nil)
		if err != nil {
			return
		}
		defer func() { _ = ws.Close() }()
		welcome, _ := json.Marshal(api.WelcomeMessage{Type: "welcome", Features: api.Features})
		_ = ws.WriteMessage(websocket.TextMessage, append(welcome, afterWelcome...)) // The call shows a failure.
		for {
			_, frame, err := ws.ReadMessage()
			if err != nil {
				return
			}
			serve(ws, frame)
		}
	}
}

// The server answers the first call in the welcome's frame, and never again.
func TestAMessageInTheFrameOfTheWelcomeIsHandled(t *testing.T) {
	t.Parallel()
	answer := "\n" + `{"type":"consumed","ref":"1","cost":{"requests":7}}`
	c := connect(t, mock(t, joiningServer("permitd.lines", answer, func(*websocket.Conn, []byte) {})))

	consumed, err := c.Consume(t.Context(), "api", client.Request{})

	if err != nil || consumed.Cost["requests"] != 7 {
		t.Errorf("got %+v and the error %v, want a cost of 7", consumed, err)
	}
}

// A new connection queues its ping and all calls that have waited for it, before its writer starts.
func TestMessagesShareFramesOfABoundedSizeOnlyByAgreement(t *testing.T) {
	t.Parallel()
	for protocol, wantJoined := range map[string]bool{"permitd.lines": true, "permitd.v1": false} {
		var joined atomic.Bool
		ctx, fail := context.WithCancelCause(t.Context())
		defer fail(nil)
		c := connect(t, mock(t, joiningServer(protocol, "", func(ws *websocket.Conn, frame []byte) {
			if len(frame) > 4000 {
				fail(fmt.Errorf("a frame has %d bytes, want at most 4,000", len(frame)))
			}
			for i, line := range bytes.Split(frame, []byte("\n")) {
				joined.Store(joined.Load() || i > 0)
				var head api.Head
				if err := json.Unmarshal(line, &head); err != nil {
					fail(err)
				}
				head.Type = map[string]string{"consume": "consumed", "ping": "pong"}[head.Type]
				_ = ws.WriteJSON(api.PongMessage{Type: head.Type, Ref: head.Ref, ClockMS: 1})
			}
		})))

		var calls sync.WaitGroup
		for range 100 {
			calls.Go(func() {
				if _, err := c.Consume(ctx, strings.Repeat("a", 100), client.Request{}); err != nil {
					t.Errorf("%s: %v (%v)", protocol, err, context.Cause(ctx))
				}
			})
		}
		calls.Wait()

		if joined.Load() != wantJoined {
			t.Errorf("%s: got joined messages: %v, want %v", protocol, joined.Load(), wantJoined)
		}
	}
}
