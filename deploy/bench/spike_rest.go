package main

// This file has the spike over REST: an application with an unbounded pool calls consume too often.

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

const (
	restSpikeLength  = 6 * time.Second
	restSpikeTimeout = 2 * time.Second
	restSpikeTTL     = 5 * time.Second
	restSpikePath    = "/v1/semaphores/api/consume"
)

// restSpike has targets only for HAProxy. The direct calls show what happens without it.
func (b *bench) restSpike() {
	server := b.startThrottledServer()
	pool := newRESTPool(server.url)
	consume := func(int) { b.check(pool.post(restSpikePath, "", 10*time.Second)) }
	runLoad(callers, time.Second, consume) // This only warms up.
	capacity := runLoad(callers, 3*time.Second, consume)
	server.end(syscall.SIGKILL)

	b.note = fmt.Sprintf("capacity %.0f/s", capacity)
	for _, times := range []float64{2, 5} {
		server = b.startThrottledServer()
		answered, lost := b.floodREST(b.startHAProxy(server), times*capacity)
		server.end(syscall.SIGKILL)
		b.atLeast(0.5, answered/capacity, fmt.Sprintf("of the capacity at %vx", times))
		b.atMost(0, float64(lost), "lost")

		server = b.startThrottledServer()
		answered, lost = b.floodREST(server.url, times*capacity)
		server.end(syscall.SIGKILL)
		b.note += fmt.Sprintf("; directly at %vx: %.2f, %d lost", times, answered/capacity, lost)
	}
}

func (b *bench) startThrottledServer() *process {
	server := &process{program: *stormProgram, env: []string{"GOMAXPROCS=1"}}
	b.launch(server, "serve", b.storeFlags(b.startNodes()))
	b.rateLimited(server)
	b.throttle(server)
	return server
}

// startHAProxy runs deploy/haproxy.cfg with its option for consumes, and returns its URL. The second server is down.
func (b *bench) startHAProxy(server *process) string {
	shipped, err := os.ReadFile(b.inCheckout("deploy/haproxy.cfg"))
	b.check(err)
	addr, file := testenv.Address(b), filepath.Join(b.TempDir(), "haproxy.cfg")
	config := strings.NewReplacer("# use_backend", "use_backend", "bind :80", "bind "+addr,
		"10.0.0.1:7707", strings.TrimPrefix(server.url, "http://"), "10.0.0.2:7707", testenv.Address(b))
	b.check(os.WriteFile(file, []byte(config.Replace(string(shipped))), 0o600))
	haproxy := &process{Cmd: exec.Command("sh", "-c", `PATH=$PATH:/usr/sbin; exec haproxy -q -f "$0"`, file)}
	b.check(haproxy.Start())
	b.Cleanup(func() { haproxy.end(syscall.SIGKILL) })
	for began := time.Now(); getOK("http://"+addr+"/readyz") != nil; time.Sleep(10 * time.Millisecond) {
		if time.Since(began) > 10*time.Second {
			b.Fatalf("bench: HAProxy does not answer; is it installed?")
		}
	}
	return "http://" + addr
}

// floodREST returns how many consumes a second succeeded in the spike's second half, and how many leases were lost.
func (b *bench) floodREST(base string, perSecond float64) (answered float64, lost int64) {
	c, leases := b.client(base), make([]string, spikeHolders)
	inParallel(len(leases), len(leases), func(i int) {
		grant, err := c.Grant(context.Background(), "jobs", client.Request{TTL: restSpikeTTL})
		b.check(err)
		leases[i] = grant.Secret
	})
	began := time.Now()
	var successes, losses atomic.Int64
	var work sync.WaitGroup
	for _, lease := range leases {
		work.Go(func() {
			if !renewThroughSpike(base, lease) {
				losses.Add(1)
			}
		})
	}
	pool := newRESTPool(base)
	for sent := 0.0; time.Since(began) < restSpikeLength; time.Sleep(5 * time.Millisecond) {
		for due := perSecond * time.Since(began).Seconds(); sent < due; sent++ {
			work.Go(func() {
				err := pool.post(restSpikePath, "", restSpikeTimeout)
				if at := time.Since(began); err == nil && at > restSpikeLength/2 && at <= restSpikeLength {
					successes.Add(1)
				}
			})
		}
	}
	work.Wait()
	for len(pool.idle) > 0 {
		_ = (<-pool.idle).Close()
	}
	return float64(successes.Load()) / (restSpikeLength / 2).Seconds(), losses.Load()
}

// renewThroughSpike reports whether each renewal was confirmed before the lease would have expired.
func renewThroughSpike(base, lease string) bool {
	const interval = restSpikeTTL / 3
	curl := restPool{url: base} // It keeps no connection.
	sent := time.Now()
	for range restSpikeLength / interval {
		expiry := sent.Add(restSpikeTTL)
		time.Sleep(time.Until(sent.Add(interval)))
		sent = time.Now()
		if curl.post("/v1/renew", "lease="+lease, time.Until(expiry)) != nil {
			return false
		}
	}
	return true
}
