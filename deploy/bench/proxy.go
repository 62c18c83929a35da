package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"time"

	"github.com/permitd/permitd/server/client"
)

const streamSize = 1 << 30

// proxied starts a service, a permitd on three nodes, and a proxy. The service has a long response at /stream.
func (b *bench) proxied(redisArgs ...string) (service string, server, proxy *process) {
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/stream" {
			fmt.Fprint(w, `{"tokens":1}`)
			return
		}
		chunk := make([]byte, 64<<10)
		for range streamSize / len(chunk) {
			_, _ = w.Write(chunk) // the reader counts
		}
	}))
	b.Cleanup(upstream.Close)
	server = b.permitd(b.redis(redisArgs...)...)
	return upstream.URL, server, b.run("proxy", "proxied", "--limit", "10", "--used", "tokens=json:tokens", "--upstream", upstream.URL, "--url", server.url)
}

// download returns the body of a successful GET.
func (b *bench) download(url string) io.ReadCloser {
	response, err := http.Get(url)
	b.check(err)
	if response.StatusCode != http.StatusOK {
		b.Fatalf("bench: %s: %s", url, response.Status)
	}
	return response.Body
}

// proxyLatency compares all that the proxy adds to a lone request, its HTTP hop included, with an acquire over the lease channel.
func (b *bench) proxyLatency(redisArgs ...string) {
	service, server, proxy := b.proxied(redisArgs...)
	c := b.client(server.url)
	get := func(url string) {
		body := b.download(url)
		_, err := io.Copy(io.Discard, body)
		b.check(err)
		b.check(body.Close())
	}
	alone := func(t *times, do func()) {
		time.Sleep(2 * time.Millisecond) // the proxy releases in the background
		t.add(do)
	}
	var direct, through, acquire times
	for end := time.Now().Add(b.length); time.Now().Before(end); {
		alone(&direct, func() { get(service) })
		alone(&through, func() { get(proxy.url) })
		var lease *client.Lease
		var err error
		alone(&acquire, func() { lease, err = c.Acquire(context.Background(), "proxied", client.Request{}) })
		b.check(err)
		b.check(lease.Release())
	}
	b.atMost(1.3, float64(through.at(0.5)-direct.at(0.5))/float64(acquire.at(0.5)), "x an acquire")
	b.note = fmt.Sprintf("direct %v, proxied %v, acquire %v", direct.at(0.5), through.at(0.5), acquire.at(0.5))
}

// proxyStream watches the proxy's memory while a long response passes, in which it looks for the cost.
func (b *bench) proxyStream() {
	_, _, proxy := b.proxied()
	before, most, began := b.resident(proxy), 0, time.Now()
	body := b.download(proxy.url + "/stream")
	const samples = 64
	for range samples {
		_, err := io.CopyN(io.Discard, body, streamSize/samples)
		b.check(err)
		most = max(most, b.resident(proxy))
	}
	b.check(body.Close())
	b.atMost(16, float64(most-before)/(1<<20), "MiB more")
	b.note = fmt.Sprintf("%d MiB at most, %.0f MiB/s", most>>20, streamSize/(1<<20)/time.Since(began).Seconds())
}
