package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// This file measures `permitd proxy`: the latency that it adds to a call of a model API, its memory during a long
// response, and its throughput with --forward-auth.

const (
	// streamSize and replySize are the bytes of the response that proxyMemory gets, with jsonFlags and with llmFlags.
	streamSize = 1 << 30
	replySize  = 100e6
	// chatCall is the body of a request to the model API.
	chatCall = `{"model":"m","messages":[{"role":"user","content":"Hello"}],"max_tokens":100}`
)

// These flags are the two ways in which `permitd proxy` finds the tokens that a model call used: by a path into the
// JSON response, or by its built-in knowledge of model APIs.
var (
	jsonFlags = []string{"--used", "tokens=json:usage.total_tokens"}
	llmFlags  = []string{"--cost", "tokens=llm", "--used", "tokens=llm"}
)

// startBackends starts a fake model API and a permitd on three nodes. It returns the API's URL, a client of permitd,
// and the arguments of a proxy for the two.
//
// For the query size=N, the API answers with an embedding of about N bytes, and then reports a usage of N tokens.
func (b *bench) startBackends(redisArgs ...string) (apiURL string, c *client.Client, args []string) {
	chunk := []byte(strings.Repeat("-0.012345678901,", 4096))
	upstream := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.URL.Query().Get("size"))
		fmt.Fprint(w, `{"data":[{"embedding":[`)
		for sent := 0; sent < size; sent += len(chunk) {
			_, _ = w.Write(chunk) // The client notices a response that is cut short.
		}
		fmt.Fprintf(w, `0]}],"usage":{"prompt_tokens":%d,"total_tokens":%[1]d}}`, size)
	}))
	b.Cleanup(upstream.Close)
	server := b.startServer(b.startNodes(redisArgs...)...)
	c = b.client(server.url)
	limits := &client.Limits{Budgets: map[string]client.Budget{"tokens": {Rate: "1/24h", Burst: 2 * streamSize}}}
	_, err := c.Put(context.Background(), "proxied", client.Definition{Limit: 10, Limits: limits}, 0)
	b.check(err)
	return upstream.URL, c, []string{"proxied", "--upstream", upstream.URL, "--url", server.url}
}

// chat returns the body of a successful call to a model.
func (b *bench) chat(url string) io.ReadCloser {
	response, err := http.Post(url, "application/json", strings.NewReader(chatCall))
	b.check(err)
	if response.StatusCode != http.StatusOK {
		b.Fatalf("bench: %s: %s", url, response.Status)
	}
	return response.Body
}

// proxyLatency measures the latency that the proxy adds to a lone request, with jsonFlags and with llmFlags. It
// compares both with the latency that the proxy of permitd's last released version adds with jsonFlags.
func (b *bench) proxyLatency(redisArgs ...string) {
	apiURL, _, args := b.startBackends(redisArgs...)
	oldProgram, err := baseline.Program()
	b.check(err)
	const direct, oldProxy, jsonProxy, llmProxy = 0, 1, 2, 3
	urls := []string{
		direct:    apiURL,
		oldProxy:  b.launch(&process{program: oldProgram}, "proxy", slices.Concat(args, jsonFlags)).url,
		jsonProxy: b.run("proxy", slices.Concat(args, jsonFlags)...).url,
		llmProxy:  b.run("proxy", slices.Concat(args, llmFlags)...).url,
	}
	took := make([]timings, len(urls))
	for end := time.Now().Add(b.length); time.Now().Before(end); {
		for _, i := range rand.Perm(len(urls)) {
			time.Sleep(2 * time.Millisecond) // Let the previous proxy release its permit in the background.
			took[i].measure(func() {
				body := b.chat(urls[i])
				_, err := io.Copy(io.Discard, body)
				b.check(errors.Join(err, body.Close()))
			})
		}
	}
	added := func(i int) time.Duration { return took[i].quantile(0.5) - took[direct].quantile(0.5) }
	b.atMost(1.1, float64(added(jsonProxy))/float64(added(oldProxy)), "x the release")
	b.atMost(1.1, float64(added(llmProxy))/float64(added(oldProxy)), "x with llm")
	b.note = fmt.Sprintf("direct %v; added %v, with llm %v, by the release %v",
		took[direct].quantile(0.5), added(jsonProxy), added(llmProxy), added(oldProxy))
}

// forwardAuthBesideREST compares a gateway's calls to `permitd proxy --forward-auth` with direct calls of consume over
// REST. Each caller has a semaphore of its own.
func (b *bench) forwardAuthBesideREST() {
	server := b.startServer(b.startNodes(fsync...)...)
	b.rateLimited(server)
	listen, admin := testenv.Address(b), testenv.Address(b) // Only the second address has /readyz.
	proxy := &process{program: os.Args[0], url: "http://" + admin, args: []string{
		"proxy", "api", "--forward-auth", "--header", "X-Api-Key", "--name-by", "x-api-key",
		"--listen", listen, "--admin-listen", admin, "--url", server.url,
	}}
	b.Cleanup(func() { proxy.end(syscall.SIGKILL) })
	b.start(proxy)
	transport := &http.Transport{MaxIdleConnsPerHost: callers}
	b.Cleanup(transport.CloseIdleConnections)
	call := func(method, url string, header http.Header) {
		request, err := http.NewRequest(method, url, nil)
		b.check(err)
		request.Header = header
		response, err := transport.RoundTrip(request)
		b.check(err)
		_, err = io.Copy(io.Discard, response.Body)
		b.check(errors.Join(err, response.Body.Close()))
		if response.StatusCode != http.StatusOK || response.Header.Get("RateLimit") == "" {
			b.Fatalf("bench: %s: %s %v", url, response.Status, response.Header)
		}
	}
	viaProxy, direct := b.ratesByTurns(func(name string) {
		call(http.MethodGet, "http://"+listen, http.Header{
			"X-Forwarded-Method": {"GET"},
			"X-Forwarded-Uri":    {"/orders"},
			"X-Forwarded-For":    {"192.0.2.1"},
			"X-Api-Key":          {name},
		})
	}, func(name string) {
		call(http.MethodPost, server.url+"/v1/semaphores/"+name+"/consume", http.Header{})
	}, strconv.Itoa)
	b.report(viaProxy/direct, "x consume over REST")
}

// proxyMemory watches the proxy's memory while a long response passes, at whose end it must find the cost.
func (b *bench) proxyMemory(size int64, flags []string) {
	_, c, args := b.startBackends()
	proxy := b.run("proxy", slices.Concat(args, flags)...)
	before := b.resident(proxy)
	most := 0
	began := time.Now()
	body := b.chat(fmt.Sprint(proxy.url, "?size=", size))
	const samples = 64
	for range samples {
		_, err := io.CopyN(io.Discard, body, size/samples)
		b.check(err)
		most = max(most, b.resident(proxy))
	}
	_, err := io.Copy(io.Discard, body)
	b.check(errors.Join(err, body.Close()))
	b.atMost(16, float64(most-before)/(1<<20), "MiB more")
	b.note = fmt.Sprintf("%d MiB at most, %.0f MiB/s", most>>20, float64(size>>20)/time.Since(began).Seconds())
	proxy.end(syscall.SIGTERM) // The proxy reports the cost and releases its permit before it exits.
	s, err := c.Semaphore(context.Background(), "proxied")
	b.check(err)
	if charged := 2*streamSize - s.Status.Balances["tokens"]; charged != size {
		b.Fatalf("bench: charged %d tokens instead of %d", charged, size)
	}
}
