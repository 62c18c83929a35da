package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gorilla/websocket"

	"github.com/permitd/permitd/server/client"
)

// overloadRows check that a server stays within its memory, and serves other users, while one user floods it.
var overloadRows = []row{
	{"flood-waiters", "512 MiB, one user sends 40,000 waiters with 15 KB of attributes", func(b *bench) {
		b.overload(512, (*flood).waiters)
	}},
	{"flood-leases", "512 MiB, 200,000 leases that the server renews", func(b *bench) {
		b.overload(512, (*flood).leases)
	}},
	{"flood-sockets", "512 MiB, 15,000 WebSockets, then the waiters", func(b *bench) {
		b.overload(512, (*flood).sockets, (*flood).waiters)
	}},
	{"flood-http", "512 MiB, the waiters, then 15,000 idle HTTP connections", func(b *bench) {
		b.overload(512, (*flood).waiters, (*flood).keepAlives)
	}},
	{"flood-small", "128 MiB, the WebSockets, then the waiters", func(b *bench) {
		b.overload(128, (*flood).sockets, (*flood).waiters)
	}},
	{"flood-pairs", "128 MiB, a minute of pairs at full speed", func(b *bench) { b.overload(128, (*flood).pairs) }},
}

// othersLeases is how many leases the well-behaved user "other" holds. One more permit is left for short requests.
const othersLeases = 1500

// flood is the load of the user "bug", whose program leaks requests or connections.
type flood struct {
	*bench
	server   *process
	clients  []*client.Client
	admitted atomic.Int64
	// cleanupMu guards bench.Cleanup.
	cleanupMu sync.Mutex
}

// overload runs the steps of a flood against a server that is sized for a cgroup of the given size. Meanwhile the user
// "other" holds leases, and keeps opening a new connection to acquire and release a permit.
func (b *bench) overload(mebibytes int, steps ...func(*flood)) {
	memoryLimit := (mebibytes << 20) / 10 * 9 // A server takes nine tenths of its cgroup's limit.
	f := &flood{bench: b, server: b.startTLSServer(fmt.Sprint("GOMEMLIMIT=", memoryLimit), "bug", "other")}
	for range 25 {
		c := b.clientOf(f.server, "bug")
		release := b.takePermit(c, othersLeases+1) // This opens the connection before the flood.
		release()
		f.clients = append(f.clients, c)
	}
	other := b.clientOf(f.server, "other")
	releases := make([]func(), othersLeases)
	inParallel(othersLeases, callers, func(i int) { releases[i] = b.takePermit(other, othersLeases+1) })
	ctx, stop := context.WithCancel(context.Background())
	var admitted []int64
	go func() {
		defer stop()
		for _, step := range steps {
			step(f)
			admitted = append(admitted, f.admitted.Swap(0))
		}
		time.Sleep(12 * time.Second) // Each lease is renewed at least once in this time.
	}()
	var took timings
	failures := 0
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		c, err := client.New(f.server.config("other"))
		b.check(err)
		took.measure(func() {
			l, err := c.Acquire(context.Background(), "bench", client.Request{Wait: client.NoWait})
			if err != nil || l.Release() != nil {
				failures++
			}
		})
		c.Close()
	}
	inParallel(othersLeases, callers, func(i int) { releases[i]() }) // The release of a lost lease fails.
	b.atMost(float64(mebibytes), b.peakMebibytes(f.server), "MiB at most")
	b.atMost(0, float64(failures), "failures of another user")
	b.note = fmt.Sprintf("admitted %v; the other's p99 %v", admitted, took.quantile(0.99).Round(time.Millisecond))
}

// startTLSServer starts a server with env, a NAME=VALUE, in its environment. Each user's token is that user's name.
func (b *bench) startTLSServer(env string, users ...string) *process {
	var tokens []byte
	for _, user := range users {
		hash := sha256.Sum256([]byte(user))
		tokens = fmt.Appendf(tokens, "- {name: %s, sha256: %x, scopes: [lease]}\n", user, hash)
	}
	cert := b.newCertificate(rsaKey)
	args := append(b.storeFlags(b.startNodes()), "--tokens", b.tempFile(tokens))
	args = append(args, cert.serverFlags...)
	return b.launch(&process{program: os.Args[0], env: []string{env}, tls: cert.clientTLS}, "serve", args)
}

// peakMebibytes returns the peak resident memory of p, minus its currently mapped files, which the kernel can evict.
func (b *bench) peakMebibytes(p *process) float64 {
	status := b.statusOf(p.Process.Pid)
	return float64(status.VmHWM-status.RssFile) / (1 << 20)
}

func (f *flood) countIfAdmitted(err error) {
	if err == nil {
		f.admitted.Add(1)
	}
}

// leak keeps a connection until the row ends.
func (f *flood) leak(end func()) {
	f.cleanupMu.Lock()
	defer f.cleanupMu.Unlock()
	f.Cleanup(end)
}

func (f *flood) waiters() {
	attributes := map[string]string{}
	for i := range 15 {
		attributes[strconv.Itoa(i)] = strings.Repeat("x", 1000)
	}
	inParallel(40_000, callers, func(i int) {
		err := enqueue(f.clients[i%len(f.clients)], "waited", client.Request{Limit: 1, Attributes: attributes})
		f.countIfAdmitted(err)
	})
}

func (f *flood) leases() {
	inParallel(200_000, callers, func(i int) {
		request := client.Request{Limit: 1_000_000, Wait: client.NoWait}
		_, err := f.clients[i%len(f.clients)].Acquire(context.Background(), "held", request)
		f.countIfAdmitted(err)
	})
}

func (f *flood) pairs() {
	runLoad(callers, time.Minute, func(int) {
		request := client.Request{Limit: callers, Wait: client.NoWait}
		l, err := f.clients[0].Acquire(context.Background(), "paired", request)
		if err == nil {
			f.countIfAdmitted(l.Release())
		}
	})
}

func (f *flood) sockets() {
	dialer := websocket.Dialer{TLSClientConfig: f.server.tls}
	inParallel(15_000, 10, func(int) {
		header := http.Header{"Authorization": {"Bearer bug"}}
		ws, _, err := dialer.Dial("ws"+strings.TrimPrefix(f.server.url, "http")+"/v1/ws", header)
		if err != nil {
			return
		}
		f.leak(func() { _ = ws.Close() })
		_, _, err = ws.ReadMessage() // This reads the server's welcome message.
		f.countIfAdmitted(err)
		go func() {
			for err == nil { // The library answers pings only during a read.
				_, _, err = ws.ReadMessage()
			}
			_ = ws.Close()
		}()
	})
}

func (f *flood) keepAlives() {
	inParallel(15_000, 10, func(int) {
		transport := &http.Transport{TLSClientConfig: f.server.tls}
		f.leak(transport.CloseIdleConnections)
		r, err := http.NewRequest(http.MethodPost, f.server.url+"/v1/semaphores/none/acquire", nil)
		f.check(err)
		r.Header.Set("Authorization", "Bearer bug")
		if response, err := transport.RoundTrip(r); err == nil {
			_, err = io.Copy(io.Discard, response.Body)
			_ = response.Body.Close()
			if !response.Close {
				f.countIfAdmitted(err)
			}
		}
	})
}
