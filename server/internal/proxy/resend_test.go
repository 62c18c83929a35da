package proxy

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/permitd/permitd/engine/testenv"
)

func init() { // the proxy clones this transport, and the upstreams of these tests sign their own certificates
	http.DefaultTransport.(*http.Transport).TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
}

// Frame types, flags and error codes of HTTP/2.
const (
	frameData, frameHeaders, frameReset, frameSettings, frameGoAway, frameWindow = 0, 1, 3, 4, 7, 8
	flagEndStream, flagAck, flagEndHeaders                                       = 1, 1, 4
	codeProtocol, codeInternal, codeRefused                                      = 1, 2, 7
)

// h2Conn is the server's end of an HTTP/2 connection.
type h2Conn struct{ *tls.Conn }

func (c h2Conn) send(kind, flags byte, stream uint32, payload []byte) {
	head := append(binary.BigEndian.AppendUint32(nil, uint32(len(payload))<<8|uint32(kind)), flags)
	_, _ = c.Write(append(binary.BigEndian.AppendUint32(head, stream), payload...))
}

func bigEndian(values ...uint32) []byte { return must(binary.Append(nil, binary.BigEndian, values)) }

// serveH2 starts an HTTP/2 upstream that reads whole requests. It calls reject for the first few, and answers the others with the
// length of their body and the number of x in it.
func serveH2(t *testing.T, few int64, reject func(c h2Conn, stream uint32)) (url string, arrived *atomic.Int64) {
	arrived = new(atomic.Int64)
	server := httptest.NewUnstartedServer(nil)
	server.EnableHTTP2 = true
	server.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){"h2": func(_ *http.Server, conn *tls.Conn, _ http.Handler) {
		c, bodies := h2Conn{conn}, map[uint32][]byte{}
		_, _ = io.CopyN(io.Discard, c, 24)                                     // the client's preface
		c.send(frameSettings, 0, 0, append([]byte{0, 4}, bigEndian(1<<30)...)) // the window of each stream
		c.send(frameWindow, 0, 0, bigEndian(1<<30))
		for head := make([]byte, 9); ; {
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
			case kind > frameHeaders || flags&flagEndStream == 0:
			case arrived.Add(1) <= few:
				reject(c, stream)
			default:
				c.send(frameHeaders, flagEndHeaders, stream, []byte{0x88}) // :status 200
				c.send(frameData, flagEndStream, stream, fmt.Append(nil, len(bodies[stream]), bytes.Count(bodies[stream], []byte("x"))))
			}
		}
	}}
	server.StartTLS()
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	return server.URL, arrived
}

func TestAPostIsSentAgainOnlyIfTheUpstreamSaysThatItHasNotProcessedIt(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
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
			r := start(t, upstream, withModelLimits)
			_, got := r.expectStatus(test.status, "POST", r.url, strings.Repeat("x", test.size))
			if test.status == 200 && got != fmt.Sprint(test.size, test.size) {
				t.Errorf("the upstream reported the body sizes %s, want %d for both", got, test.size)
			}
			r.expectSpent("svc/default", test.cost)
			if arrived.Load() != test.arrivals {
				t.Errorf("the request arrived %d times, want %d", arrived.Load(), test.arrivals)
			}
		})
	}
	upstream, arrived := serveH2(t, 1000, reset(codeRefused))
	r := start(t, upstream)
	r.expectStatus(502, "POST", r.url, "x")
	if arrived.Load() != attemptsMax {
		t.Errorf("a request that is always refused arrived %d times, want %d", arrived.Load(), attemptsMax)
	}
}

func TestAnIdempotencyKeyDoesNotMakeTheProxyRepeatAPost(t *testing.T) {
	t.Parallel()
	var arrived atomic.Int64
	r := start(t, serve(t, func(_ http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Idempotency-Key") == "k" {
			arrived.Add(1)
			panic(http.ErrAbortHandler)
		}
	}), func(c *Config) { c.IdleTimeout = 0 })
	r.expectStatus(200, "GET", r.url, "") // net/http repeats only on a connection that was used before
	got := (rawRequest{line: "POST /", headers: "Idempotency-Key: k\nContent-Length: 0\n"}).transcript(r.url)
	if !strings.HasPrefix(got, "502") || arrived.Load() != 1 {
		t.Errorf("the request arrived %d times and got %q, want once and status 502", arrived.Load(), got)
	}
}
