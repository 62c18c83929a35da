package proxy

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

// The proxy may repeat a POST only if the upstream has certainly not processed it. HTTP/2 can say so in a frame, so
// the upstream of these tests writes its own frames (RFC 9113). The fixture is in proxy_test.go.

func init() { // the proxy clones this transport, and the upstreams of these tests sign their own certificates
	http.DefaultTransport.(*http.Transport).TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
}

// Frame types, flags and error codes of HTTP/2.
const (
	frameData     = 0
	frameHeaders  = 1
	frameReset    = 3
	frameSettings = 4
	frameGoAway   = 7
	frameWindow   = 8

	flagEndStream  = 1
	flagAck        = 1
	flagEndHeaders = 4

	codeProtocol = 1
	codeInternal = 2
	codeRefused  = 7
)

// h2Conn is the server's end of an HTTP/2 connection.
type h2Conn struct{ *tls.Conn }

// send writes a frame. Its head has the length in three bytes, the kind, the flags, and the stream in four bytes.
func (c h2Conn) send(kind, flags byte, stream uint32, payload []byte) {
	length := bigEndian(uint32(len(payload)))[1:]
	_, _ = c.Write(slices.Concat(length, []byte{kind, flags}, bigEndian(stream), payload))
}

// readRequests calls handle for each request once it has arrived whole, until the connection ends.
func (c h2Conn) readRequests(handle func(stream uint32, body []byte)) {
	const prefaceBytes, headBytes, window = 24, 9, 1 << 30
	streamWindowSetting := []byte{0, 4}
	_, _ = io.CopyN(io.Discard, c, prefaceBytes)
	c.send(frameSettings, 0, 0, slices.Concat(streamWindowSetting, bigEndian(window)))
	c.send(frameWindow, 0, 0, bigEndian(window))

	bodies := map[uint32][]byte{}
	head := make([]byte, headBytes)
	for {
		if _, err := io.ReadFull(c, head); err != nil {
			return
		}
		length := binary.BigEndian.Uint32(head) >> 8
		kind, flags := head[3], head[4]
		stream := binary.BigEndian.Uint32(head[5:])
		payload := make([]byte, length)
		_, _ = io.ReadFull(c, payload)
		if kind == frameData {
			bodies[stream] = append(bodies[stream], payload...)
		}
		switch {
		case kind == frameSettings && flags == 0:
			c.send(frameSettings, flagAck, 0, nil)
		case (kind == frameData || kind == frameHeaders) && flags&flagEndStream != 0:
			handle(stream, bodies[stream])
		}
	}
}

func bigEndian(values ...uint32) []byte { return must(binary.Append(nil, binary.BigEndian, values)) }

// serveH2 starts an HTTP/2 upstream that reads whole requests. It calls reject for the first few, and answers the
// others with the length of their body and the number of x in it.
func serveH2(t *testing.T, few int64, reject func(c h2Conn, stream uint32)) (url string, arrived *atomic.Int64) {
	arrived = new(atomic.Int64)
	serveConn := func(_ *http.Server, conn *tls.Conn, _ http.Handler) {
		c := h2Conn{conn}
		c.readRequests(func(stream uint32, body []byte) {
			if arrived.Add(1) <= few {
				reject(c, stream)
				return
			}
			c.send(frameHeaders, flagEndHeaders, stream, []byte{0x88}) // This is ":status 200" in HPACK.
			c.send(frameData, flagEndStream, stream, fmt.Append(nil, len(body), bytes.Count(body, []byte("x"))))
		})
	}
	server := httptest.NewUnstartedServer(nil)
	server.EnableHTTP2 = true
	server.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){"h2": serveConn}
	server.StartTLS()
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	return server.URL, arrived
}

// The upstream rejects the first two arrivals, so a request that is sent again succeeds at the third.
func TestAPostIsSentAgainOnlyIfTheUpstreamSaysThatItHasNotProcessedIt(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	// A GOAWAY frame names the last stream that may have been processed.
	retire := func(c h2Conn, _ uint32) { c.send(frameGoAway, 0, 0, bigEndian(0, 0)) }
	hangUp := func(c h2Conn, _ uint32) { _ = c.Close() }
	acceptAndHangUp := func(c h2Conn, stream uint32) {
		c.send(frameGoAway, 0, 0, bigEndian(stream, 0))
		_ = c.Close()
	}
	reset := func(code uint32) func(h2Conn, uint32) {
		return func(c h2Conn, stream uint32) { c.send(frameReset, 0, stream, bigEndian(code)) }
	}
	for name, test := range map[string]struct {
		reject         func(h2Conn, uint32)
		size, status   int
		arrivals, cost int64
	}{
		"retired":           {reject: retire, size: 100_000, status: 200, arrivals: 3, cost: 1},
		"refused":           {reject: reset(codeRefused), size: 10, status: 200, arrivals: 3, cost: 1},
		"too long to keep":  {reject: retire, size: keptBytesMax + 1, status: 502, arrivals: 1, cost: 0},
		"protocol error":    {reject: reset(codeProtocol), size: 10, status: 502, arrivals: 1, cost: 1},
		"internal error":    {reject: reset(codeInternal), size: 10, status: 502, arrivals: 1, cost: 1},
		"closed":            {reject: hangUp, size: 10, status: 502, arrivals: 1, cost: 1},
		"accepted and lost": {reject: acceptAndHangUp, size: 10, status: 502, arrivals: 1, cost: 1},
	} {
		t.Run(name, func(t *testing.T) {
			upstream, arrived := serveH2(t, 2, test.reject)
			f := start(t, upstream, withModelLimits)
			_, got := f.expectStatus(test.status, "POST", f.url, strings.Repeat("x", test.size))
			if test.status == 200 && got != fmt.Sprint(test.size, test.size) {
				t.Errorf("the upstream reported the body sizes %s, want %d for both", got, test.size)
			}
			f.expectSpent("svc/default", test.cost)
			if arrived.Load() != test.arrivals {
				t.Errorf("the request arrived %d times, want %d", arrived.Load(), test.arrivals)
			}
		})
	}

	upstream, arrived := serveH2(t, 1000, reset(codeRefused))
	f := start(t, upstream)
	f.expectStatus(502, "POST", f.url, "x")
	if arrived.Load() != attemptsMax {
		t.Errorf("a request that is always refused arrived %d times, want %d", arrived.Load(), attemptsMax)
	}
}

func TestAnIdempotencyKeyDoesNotMakeTheProxyRepeatAPost(t *testing.T) {
	t.Parallel()
	var arrived atomic.Int64
	upstream := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Idempotency-Key") == "k" {
			arrived.Add(1)
			panic(http.ErrAbortHandler)
		}
	})
	f := start(t, upstream, func(c *Config) { c.IdleTimeout = 0 })
	f.expectStatus(200, "GET", f.url, "") // net/http repeats only on a connection that was used before
	got := (rawRequest{line: "POST /", headers: "Idempotency-Key: k\nContent-Length: 0\n"}).transcript(f.url)
	if !strings.HasPrefix(got, "502") || arrived.Load() != 1 {
		t.Errorf("the request arrived %d times and got %q, want once and status 502", arrived.Load(), got)
	}
}
