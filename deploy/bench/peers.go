package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// peerRows compare permitd with other products. They run only when they are named, because they download and build
// those products. They report ratios, and fail only on a wrong result.
var peerRows = []row{
	{"redisson", "Java, 100 threads on 100 semaphores, fsync: three nodes beside Redisson on one", func(b *bench) {
		b.javaUncontended(3)
	}},
	{"redisson-single", "the same on one node", func(b *bench) { b.javaUncontended(1) }},
	{"redisson-embedded", "the same on the embedded store", func(b *bench) { b.javaUncontended(0) }},
	{"sentinel", "the same on three nodes, beside Redisson with Sentinel and two replicas", (*bench).besideSentinel},
	{
		"sentinelkilled",
		"a lone thread's longest pause when the leader or master is killed",
		(*bench).besideSentinelPause,
	},
	{"oneredis", "Java, 100 threads, one Redis with default settings, beside Redisson on the same", (*bench).onOneRedis},
	{"oneredisfailover", "a lone thread's longest pause when that Redis fails over", (*bench).oneRedisFailover},
	{"redisson10", "three nodes, 100 threads share 10 permits for 5 ms each", func(b *bench) { b.javaContended(3) }},
	{"redisson10-single", "the same on one node", func(b *bench) { b.javaContended(1) }},
	{"redisson1", "three nodes, a lone thread's pair, p50", func(b *bench) { b.javaLone(3) }},
	{"redisson1-single", "the same on one node", func(b *bench) { b.javaLone(1) }},
	{"redispy", "Python asyncio, 100 tasks, fsync: three nodes beside redis-py's Lock on one", func(b *bench) {
		b.pythonUncontended(3)
	}},
	{"redispy-single", "the same on one node", func(b *bench) { b.pythonUncontended(1) }},
	{
		"redisrate",
		"100 callers, one node with fsync: consume beside go-redis/redis_rate",
		(*bench).consumeBesideRedisRate,
	},
	{"etcd", "100 callers, fsync: three nodes beside etcd's mutex on three members", (*bench).besideEtcd},
	{"etcdrolling", "rolling restart: the longest pause of a caller, beside etcd's uncontended mutex", func(b *bench) {
		b.besideEtcdPause(b.rolling(), syscall.SIGTERM)
	}},
	{"etcdkilled", "the same, leader killed", func(b *bench) { b.besideEtcdPause(b.killed(), syscall.SIGKILL) }},
	{"etcdfrozen", "the same, leader frozen", func(b *bench) {
		b.besideEtcdPause(b.frozen(leaderIndex), syscall.SIGSTOP)
	}},
}

func (b *bench) besideEtcd() {
	program, endpoints, _ := b.startEtcd()
	peer := b.startDriver(program, endpoints...)
	ours, theirs := b.alternate(b.goDriver(b.startServer(b.startNodes(fsync...)...)), peer)
	b.report(ours.rate()/theirs.rate(), "x etcd")
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s", ours.rate(), theirs.rate())
}

// startEtcd starts three members with their default settings, which include fsync, and builds a load program.
func (b *bench) startEtcd() (program string, endpoints []string, processes []*process) {
	dir := b.inCheckout("deploy/bench/peers/etcd")
	work := b.TempDir()
	server := filepath.Join(work, "etcd")
	program = filepath.Join(work, "driver")
	b.command(dir, "go", "build", "-o", server, "go.etcd.io/etcd/server/v3")
	b.command(dir, "go", "build", "-o", program, ".")
	var members []string
	for i := range 3 {
		members = append(members, fmt.Sprintf("m%d=http://%s", i, testenv.Address(b)))
		endpoints = append(endpoints, "http://"+testenv.Address(b))
	}
	for i, member := range members {
		name, peer, _ := strings.Cut(member, "=")
		p := &process{Cmd: exec.Command(server,
			"--name", name, "--data-dir", filepath.Join(work, name), "--log-level", "fatal",
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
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
	program, endpoints, members := b.startEtcd()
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
