package server

import (
	"strings"
	"testing"

	"github.com/gorilla/websocket"
)

// These tests cover how the server closes a lease channel. s.open returns the client's end of a new channel, and
// s.channels has the server's ends.

// unmaskedFrame is an empty text frame, which a client must not send without a mask.
var unmaskedFrame = []byte{0x81, 0}

// The channel ends while the server may still be writing pongs. That is a race, so each case has 30 tries.
func TestACloseFrameArrivesAfterABurstOfMessages(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		end  func(*wsClient) error
		want int
	}{
		"the client closes": {
			end: func(w *wsClient) error {
				return w.WriteMessage(websocket.CloseMessage,
					websocket.FormatCloseMessage(websocket.CloseGoingAway, ""))
			},
			want: websocket.CloseGoingAway,
		},
		"a message is too large": {
			end: func(w *wsClient) error {
				return w.WriteMessage(websocket.TextMessage, make([]byte, 2*messageBytesMax))
			},
			want: websocket.CloseMessageTooBig,
		},
		"a frame breaks the protocol, and more input follows": {
			end: func(w *wsClient) error {
				_, err := w.NetConn().Write([]byte(strings.Repeat(string(unmaskedFrame), 20_000)))
				return err
			},
			want: websocket.CloseProtocolError,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := serve(t)
			for try := range 30 {
				w := s.open()
				for range 200 {
					w.send(`{"type":"ping","ref":"1"}`)
				}

				err := test.end(w)
				got := w.awaitCloseCode()

				if err != nil || got != test.want {
					t.Fatalf("try %d: got the code %d and the error %v, want %d", try, got, err, test.want)
				}
				_ = w.Close()
			}
		})
	}
}
