package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/permitd/permitd/deploy/internal/latency"
	"github.com/permitd/permitd/server/client"
)

// networkRows are failovers with a round-trip time between the servers and the nodes.
var networkRows = []row{
	{
		"rtt40",
		"leader killed, 40 ms to the nodes, 100,000 released, 2 servers left",
		remoteFailover{rtt: 40, released: 100_000, left: 2, bar: 4}.measure,
	},
	{
		"rtt150",
		"the same, 150 ms, 20,000 released",
		remoteFailover{rtt: 150, released: 20_000, left: 2, bar: 7}.measure,
	},
	{"rtt150x1", "the same, 1 server left", remoteFailover{rtt: 150, released: 20_000, left: 1, bar: 7}.measure},
	{"rtt150x4", "the same, 4 servers left", remoteFailover{rtt: 150, released: 20_000, left: 4, bar: 7}.measure},
	{
		"held40",
		"leader killed, 40 ms to the nodes, 100,000 held, 2 servers left",
		remoteFailover{rtt: 40, held: 100_000, left: 2, bar: 7}.measure,
	},
	{"held150", "the same, 150 ms, 20,000 held", remoteFailover{rtt: 150, held: 20_000, left: 2, bar: 7}.measure},
	{"unreachable", "no other server reaches the leader, to the first grant", (*bench).unreachableLeader},
}

// remoteFailover is the death of a busy leader whose nodes are far away.
type remoteFailover struct {
	// rtt is the round-trip time to the nodes, in milliseconds.
	rtt int
	// held and released are the numbers of leases that are prepared before the servers start.
	held, released int
	// left is the number of servers that survive.
	left int
	// bar is the target for the failover, in seconds. See checkTime.
	bar float64
}

// measure reports the time from the kill until each of the other servers has granted a permit.
func (f remoteFailover) measure(b *bench) {
	addrs := b.startNodes()
	for i, addr := range addrs {
		addrs[i] = b.startDelayProxy(addr, time.Duration(f.rtt)*time.Millisecond)
	}
	e := b.engine(b.nodes(addrs, "permitd"))
	const workers = 2000
	inParallel(f.held, workers, func(int) { b.acquire(e, "held", f.held) })
	inParallel(f.released, workers, func(int) { b.release(e, b.acquire(e, "released", f.released)) })
	e.Close()
	var servers []*process
	for range f.left + 1 {
		servers = append(servers, b.startServer(addrs...))
	}
	leads := slices.IndexFunc(servers, b.leads)
	if leads < 0 {
		b.Fatalf("bench: all servers are ready, and none leads")
	}
	leader := servers[leads]

	// Under load the nodes differ in their last batch when the leader dies, so the next leader has more to do.
	busy, stop := context.WithCancel(context.Background())
	var load sync.WaitGroup
	c := b.client(leader.url)
	for range 200 {
		// The last requests die with the leader.
		load.Go(func() { _, _ = c.Grant(busy, "load", client.Request{Limit: 200}) })
		time.Sleep(5 * time.Millisecond)
	}
	killed := time.Now()
	leader.end(syscall.SIGKILL)
	stop()
	b.grantThroughAll(slices.Delete(servers, leads, leads+1))
	b.checkTime(f.bar, time.Since(killed).Seconds(), "s")
	load.Wait()
}

// grantThroughAll returns when each server has granted a permit.
func (b *bench) grantThroughAll(servers []*process) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var work sync.WaitGroup
	for i, p := range servers {
		c := b.client(p.url)
		work.Go(func() {
			_, err := c.Acquire(ctx, fmt.Sprint("probe", i), client.Request{Limit: 1})
			b.check(err)
		})
	}
	work.Wait()
}

// unreachableLeader has the leader advertise a dead address, and measures how soon a second server grants a permit.
func (b *bench) unreachableLeader() {
	addrs := b.startNodes()
	deadEnd := b.listen().Addr().String()
	b.run("serve", "--advertise", deadEnd, "--redis", addrs[0], "--redis", addrs[1], "--redis", addrs[2])
	began := time.Now()
	b.grantThroughAll([]*process{b.startServer(addrs...)})
	b.checkTime(15, time.Since(began).Seconds(), "s")
}

func (b *bench) listen() net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	b.check(err)
	b.Cleanup(func() { _ = l.Close() })
	return l
}

// startDelayProxy starts a TCP proxy to addr that adds the round-trip time rtt, and returns the proxy's address. A
// connection ends when either side closes it. The proxy is a separate process, because thousands of busy clients in
// this process would starve it of CPU, and so cut the servers off from the nodes.
func (b *bench) startDelayProxy(addr string, rtt time.Duration) (proxy string) {
	child := b.startDriver(os.Args[0], "delay", addr, rtt.String())
	_, err := fmt.Fscanln(child.out, &proxy)
	b.check(err)
	b.Cleanup(func() { // Check that the proxy still runs, or a row could pass with two of its three nodes.
		if _, err := fmt.Fprintln(child.in); err != nil {
			b.Fatalf("bench: the proxy to %s ended before the row did", addr)
		}
	})
	return proxy
}

// serveDelayed is the main function of the process that startDelayProxy starts. It prints the proxy's address.
func serveDelayed(addr, rtt string) {
	b := &bench{}
	delay, err := time.ParseDuration(rtt)
	b.check(err)
	fmt.Println(b.relay(addr, delay, dropNothing))
	endWithParent()
}

// relay starts a TCP proxy to addr in this process, and returns its address. The proxy adds the round-trip time rtt,
// and discards data while drops returns true. drops gets the connection's number, from 0, and its first bytes.
func (b *bench) relay(addr string, rtt time.Duration, drops func(n int, first []byte) bool) string {
	return b.varyingRelay(addr, drops, func() time.Duration { return rtt / 2 })
}

func dropNothing(int, []byte) bool { return false }

// varyingRelay is like relay, but calls delay for each chunk of either direction. The chunks stay in order.
func (b *bench) varyingRelay(addr string, drops func(n int, first []byte) bool, delay func() time.Duration) string {
	l := b.listen()
	go func() {
		for n := 0; ; n++ {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", addr)
			// The members of etcd dial each other before all of them listen, and while they stop.
			if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) {
				_ = near.Close()
				continue
			}
			b.check(err)
			var first []byte
			var once sync.Once
			relay := func(to, from net.Conn) {
				latency.Copy(func(data []byte) (err error) {
					once.Do(func() { first = data })
					if !drops(n, first) {
						_, err = to.Write(data)
					}
					return err
				}, from, delay)
				_ = to.Close()
			}
			go relay(far, near)
			go relay(near, far)
		}
	}()
	return l.Addr().String()
}
