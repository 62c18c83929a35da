package client

import (
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/internal/batch"
)

// During a burst of messages, batch.Conn holds writes back to send them together. ExpectMore(true) begins a burst.
func TestACloseDuringABurstSendsTheHeldBackMessagesAndTheCloseFrame(t *testing.T) {
	t.Parallel()
	accepted := make(chan *websocket.Conn, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ws, _ := new(websocket.Upgrader).Upgrade(w, r, nil) // The dial reports a failure.
		accepted <- ws
	}))
	defer server.Close()
	conn := &connection{socket: &batch.Conn{}}
	dialer := websocket.Dialer{NetDial: func(network, address string) (_ net.Conn, err error) {
		conn.socket.Conn, err = net.Dial(network, address)
		return conn.socket, err
	}}
	var err error
	conn.ws, _, err = dialer.Dial("ws"+strings.TrimPrefix(server.URL, "http"), nil)
	if err != nil {
		t.Fatal(err)
	}
	peer := <-accepted
	defer func() { _ = peer.Close() }()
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
