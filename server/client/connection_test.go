package client

import (
	"testing"

	"github.com/gorilla/websocket"
)

// During a burst of messages, batch.Conn holds writes back to send them together. ExpectMore(true) begins a burst.
func TestACloseDuringABurstSendsTheHeldBackMessagesAndTheCloseFrame(t *testing.T) {
	t.Parallel()
	conn, peer := openConnection(t)
	conn.socket.ExpectMore(true)
	_ = conn.ws.WriteMessage(websocket.TextMessage, []byte("release")) // The read shows a failure.

	conn.closeNormally()

	_, text, err := peer.ReadMessage()
	if string(text) != "release" {
		t.Fatalf("got %q and the error %v, want the message that was held back", text, err)
	}
	_, _, err = peer.ReadMessage()
	if !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
		t.Errorf("got %v, want a close frame with the code 1000", err)
	}
}
