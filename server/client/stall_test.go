package client

import (
	"context"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// The far end of the pipe reads everything and never answers, not even the pings of HTTP/2.
func TestASilentHTTP2ConnectionIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := net.Pipe()
		defer func() { _ = far.Close() }()
		go func() { _, _ = io.Copy(io.Discard, far) }()
		transport := newTransport(nil)
		transport.Protocols = new(http.Protocols)
		transport.Protocols.SetUnencryptedHTTP2(true)
		transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return near, nil }
		began := time.Now()
		response, err := (&http.Client{Transport: transport, Timeout: time.Hour}).Get("http://localhost")
		if err == nil {
			_ = response.Body.Close()
		}
		if took := time.Since(began); err == nil || took < 30*time.Second || took > 45*time.Second {
			t.Errorf("got %v after %v, want an error after 30s to 45s", err, took)
		}
	})
}
