package server

import (
	"strings"
	"testing"
	"time"
	"unsafe"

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

// withClockSet returns now as time.Now would after the time of day was set by d: its monotonic reading stays. Package
// time has no function for that, so this changes the seconds, which begin at bit 30 of the first word.
func withClockSet(t *testing.T, now time.Time, d time.Duration) time.Time {
	t.Helper()
	set := now
	*(*int64)(unsafe.Pointer(&set)) += int64(d/time.Second) << 30
	if set.Sub(now) != 0 || set.Round(0).Sub(now) != d {
		t.Fatalf("got %v, want %v with its time of day set by %v; has time.Time changed?", set, now, d)
	}
	return set
}

func TestTheSilenceOfAChannelIgnoresTheTimeOfDay(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		silence, clockSetBy time.Duration
		wantClosed          bool
	}{
		"the clock is set forward": {silence: 0, clockSetBy: time.Hour, wantClosed: false},
		"the clock is set back":    {silence: silenceTimeout + time.Second, clockSetBy: -time.Hour, wantClosed: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := serve(t)
			s.open().expect("welcome")
			c := s.channels.all()[0]

			c.tick(withClockSet(t, time.Now().Add(test.silence), test.clockSetBy))

			c.mu.Lock()
			closed := c.closeReason != nil
			c.mu.Unlock()
			if closed != test.wantClosed {
				t.Errorf("got closed %v, want %v", closed, test.wantClosed)
			}
		})
	}
}
