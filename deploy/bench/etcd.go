package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// This file compares permitd with etcd's mutex. The load program for etcd is in peers/etcd.

// besideEtcd returns a row's function that calls compareWithEtcd.
func besideEtcd(rtt time.Duration, callers int) func(*bench) {
	return func(b *bench) { b.compareWithEtcd(rtt, callers) }
}

// compareWithEtcd compares the rates. rtt is the round-trip time from permitd's server to its nodes, and between
// etcd's members. On both sides, the callers reach the leader without a delay.
func (b *bench) compareWithEtcd(rtt time.Duration, callers int) {
	callersFlag := fmt.Sprint("-callers=", callers)
	program, endpoints, _ := b.startEtcd(rtt)
	peer := b.startDriver(program, append([]string{callersFlag}, endpoints...)...)
	nodes := b.startNodes(fsync...)
	for i, addr := range nodes {
		nodes[i] = b.delayed(addr, rtt)
	}
	server := b.startServer(nodes...)
	ours, theirs := b.alternate(b.goDriver(server, callersFlag), peer)

	ourWrite, theirWrite := b.fastestGrant(server), b.fastestEtcdPut(endpoints)
	if min(ourWrite, theirWrite) < rtt {
		b.Fatalf("bench: a write took %v in permitd and %v in etcd, want at least %v", ourWrite, theirWrite, rtt)
	}
	b.report(ours.rate()/theirs.rate(), "x etcd")
	b.note = fmt.Sprintf("%.1f beside %.1f pairs/s; fastest lone write %v beside %v",
		ours.rate(), theirs.rate(), ourWrite, theirWrite)
}

// delayed returns an address that leads to addr with the round-trip time rtt. For 0, that is addr itself.
func (b *bench) delayed(addr string, rtt time.Duration) string {
	if rtt == 0 {
		return addr
	}
	return b.startDelayProxy(addr, rtt)
}

// loneWrites is how many writes are timed at each server, to check that the delay applies.
const loneWrites = 10

// fastestGrant returns the shortest time that an idle server needs for a grant.
func (b *bench) fastestGrant(server *process) time.Duration {
	c := b.client(server.url)
	var took timings
	for range loneWrites {
		took.measure(func() {
			_, err := c.Grant(context.Background(), "lone", client.Request{Limit: loneWrites})
			b.check(err)
		})
	}
	return took.quantile(0)
}

// fastestEtcdPut returns the shortest time that any member of an idle etcd needs to write a key.
func (b *bench) fastestEtcdPut(endpoints []string) time.Duration {
	const put = `{"key": "bG9uZQ=="}` // This is "lone" in base64.
	var took timings
	for _, endpoint := range endpoints {
		for range loneWrites {
			took.measure(func() {
				answer, err := http.Post(endpoint+"/v3/kv/put", "application/json", strings.NewReader(put))
				b.check(err)
				b.check(answer.Body.Close())
				if answer.StatusCode != http.StatusOK {
					b.Fatalf("bench: etcd answered a put with %s, want 200", answer.Status)
				}
			})
		}
	}
	return took.quantile(0)
}

// startEtcd starts three members with their default settings, which include fsync, and builds a load program. rtt is
// the round-trip time between the members.
func (b *bench) startEtcd(rtt time.Duration) (program string, endpoints []string, processes []*process) {
	dir := b.inCheckout("deploy/bench/peers/etcd")
	work := b.TempDir()
	server := filepath.Join(work, "etcd")
	program = filepath.Join(work, "driver")
	b.command(dir, "go", "build", "-o", server, "go.etcd.io/etcd/server/v3")
	b.command(dir, "go", "build", "-o", program, ".")
	var members, peerAddrs []string
	for i := range 3 {
		peerAddrs = append(peerAddrs, testenv.Address(b))
		members = append(members, fmt.Sprintf("m%d=http://%s", i, b.delayed(peerAddrs[i], rtt)))
		endpoints = append(endpoints, "http://"+testenv.Address(b))
	}
	for i, member := range members {
		name, advertised, _ := strings.Cut(member, "=")
		p := &process{Cmd: exec.Command(server,
			"--name", name, "--data-dir", filepath.Join(work, name), "--log-level", "fatal",
			"--listen-peer-urls", "http://"+peerAddrs[i], "--initial-advertise-peer-urls", advertised,
			"--initial-cluster", strings.Join(members, ","),
			"--listen-client-urls", endpoints[i], "--advertise-client-urls", endpoints[i])}
		p.Stderr = os.Stderr
		b.check(p.Start())
		b.Cleanup(func() { p.end(syscall.SIGKILL) })
		processes = append(processes, p)
	}
	return program, endpoints, processes
}

// besideEtcdPause compares permitd's pause in ours with the pause of etcd when its leader gets signal. With SIGTERM, it
// restarts all members in turn.
func (b *bench) besideEtcdPause(ours outageResult, signal syscall.Signal) {
	program, endpoints, members := b.startEtcd(0)
	// The driver prints the leader's index. When its stdin is closed, it prints its longest pause in seconds.
	driver := exec.Command(program, append([]string{"pause"}, endpoints...)...)
	in, err := driver.StdinPipe()
	b.check(err)
	out, err := driver.StdoutPipe()
	b.check(err)
	b.check(driver.Start())
	var leader int
	_, err = fmt.Fscan(out, &leader)
	b.check(err)
	time.Sleep(time.Second / 2)
	if signal == syscall.SIGTERM {
		for _, p := range victimFirst(members, leader) {
			p.end(signal)
			p.Cmd = exec.Command(p.Path, p.Args[1:]...)
			b.check(p.Start())
			time.Sleep(3 * time.Second) // This gives the member time to rejoin.
		}
	} else {
		b.check(members[leader].Process.Signal(signal))
		time.Sleep(outageTime)
	}
	b.check(in.Close())
	var theirs float64
	_, err = fmt.Fscan(out, &theirs)
	b.check(err)
	b.check(driver.Wait())
	b.report(ours.pause.Seconds()/theirs, "x etcd")
	b.note = fmt.Sprintf("%.2f s beside %.2f s", ours.pause.Seconds(), theirs)
	b.checkNoFailures(ours)
}
