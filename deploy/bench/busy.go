package main

// This file has the rolling restarts under load: a follower stops, and its holders reconnect to a saturated leader.

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

var (
	busyCallers = flag.Int("callers", 1000, "the number of REST callers in busyplain and busyrsa")
	busyThreads = flag.Int("threads", 1, "the servers' GOMAXPROCS in busyplain and busyrsa")
)

var busyRows = []row{
	{"busyplain", "3,000 holders without TLS, leader saturated by 1,000 callers: follower stopped", func(b *bench) {
		b.stopFollowerOfBusyLeader(3000, certificate{})
	}},
	{"busyrsa", "the same with 1,500 holders and RSA", func(b *bench) {
		b.stopFollowerOfBusyLeader(1500, b.newCertificate(rsaKey))
	}},
}

func (b *bench) stopFollowerOfBusyLeader(count int, cert certificate) {
	flags := append(b.storeFlags(b.startNodes()), cert.serverFlags...)
	env := []string{fmt.Sprint("GOMAXPROCS=", *busyThreads)}
	leader := b.launch(&process{program: *stormProgram, tls: cert.clientTLS, env: env}, "serve", flags)
	follower := b.launch(&process{program: *stormProgram, tls: cert.clientTLS, env: env}, "serve", flags)
	holders := b.connectHolders([]*process{follower, leader}, cmp.Or(*stormHolders, count), usualTTL, "-ca="+cert.file)
	callers := make([]*leanCaller, *busyCallers)
	pair := func(i int) (granted bool) {
		lease, granted := callers[i].post(fmt.Sprintf("/v1/semaphores/bench%d/acquire", i), "limit=100")
		if granted {
			callers[i].post("/v1/release", "lease="+lease)
		}
		return granted
	}
	inParallel(len(callers), 4, func(i int) {
		callers[i] = b.newLeanCaller(leader)
		pair(i) // The server closes a connection whose first request is late.
	})
	electionsBefore := b.metric(leader, "permitd_elections_total", "")

	const sample = 3 * time.Second
	var pairs atomic.Int64
	var work sync.WaitGroup
	work.Go(func() {
		runLoad(len(callers), sample+usualTTL, func(i int) {
			if pair(i) {
				pairs.Add(1)
			}
		})
	})
	sampleRate := func() float64 {
		time.Sleep(sample)
		return float64(pairs.Swap(0)) / sample.Seconds()
	}
	before := sampleRate()
	b.check(follower.Process.Signal(syscall.SIGTERM))
	slowest := before
	for range usualTTL / sample {
		slowest = min(slowest, sampleRate())
	}
	work.Wait()

	b.atMost(0, float64(b.lostLeases(holders...)), "lost")
	b.atMost(0, b.metric(leader, "permitd_elections_total", "")-electionsBefore, "changes of leader")
	b.note = fmt.Sprintf("%.0f pairs/s before, and %.0f in the slowest %v", before, slowest, sample)
}

// leanCaller makes REST calls over one connection. An http.Client needs as much CPU as the server, so it could not
// saturate a server on a small machine.
type leanCaller struct {
	b         *bench
	conn      net.Conn
	responses *bufio.Reader
}

func (b *bench) newLeanCaller(p *process) *leanCaller {
	_, address, _ := strings.Cut(p.url, "://")
	dial := net.Dial
	if p.tls != nil {
		dial = (&tls.Dialer{Config: p.tls}).Dial
	}
	conn, err := dial("tcp", address)
	b.check(err)
	b.Cleanup(func() { _ = conn.Close() })
	return &leanCaller{b: b, conn: conn, responses: bufio.NewReader(conn)}
}

// post returns the response in plain text, and whether the call succeeded.
func (c *leanCaller) post(path, form string) (text string, ok bool) {
	const request = "POST %s HTTP/1.1\r\nHost: 127.0.0.1\r\nAccept: text/plain\r\nContent-Length: %d\r\n\r\n%s"
	_, err := fmt.Fprintf(c.conn, request, path, len(form), form)
	c.b.check(err)
	response, err := http.ReadResponse(c.responses, nil)
	c.b.check(err)
	body, err := io.ReadAll(response.Body)
	c.b.check(err)
	c.b.check(response.Body.Close())
	return string(bytes.TrimSpace(body)), response.StatusCode == http.StatusOK
}
