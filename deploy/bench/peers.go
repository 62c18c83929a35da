package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// peerRows run only when they are named: they download and build other products.
var peerRows = []row{
	{"redisson", "100 callers, fsync: three nodes beside Redisson on one", func(b *bench) {
		b.besidePeer(1, "x Redisson", b.redisson(callers))
	}},
	{"redisson1", "a lone caller's pair, fsync: three nodes beside Redisson on one, p50", (*bench).loneBesideRedisson},
	{"etcd", "100 callers, fsync: three nodes beside etcd's mutex on three members", func(b *bench) { b.besidePeer(4, "x etcd", b.etcd()) }},
}

const jvmWarmUp = 25 * time.Second

func (b *bench) besidePeer(bar float64, unit string, peer *driver) {
	ours, theirs := b.alternate(b.drive(b.permitd(b.redis(fsync...)...)), peer)
	b.atLeast(bar, ours.rate()/theirs.rate(), unit)
	b.note = fmt.Sprintf("%.0f beside %.0f pairs/s", ours.rate(), theirs.rate())
}

func (b *bench) loneBesideRedisson() {
	ours, theirs := b.alternate(b.drive(b.permitd(b.redis(fsync...)...), "-callers=1"), b.redisson(1))
	b.report(ours.medians.at(0.5).Seconds()/theirs.medians.at(0.5).Seconds(), "x Redisson's time")
	b.note = fmt.Sprintf("%v beside %v", ours.medians.at(0.5), theirs.medians.at(0.5))
}

// redisson returns a driver of RPermitExpirableSemaphore, warmed up.
func (b *bench) redisson(callers int) *driver {
	dir, file := b.inCheckout("deploy/bench/peers/redisson"), filepath.Join(b.TempDir(), "classpath")
	b.command(dir, "mvn", "-B", "-q", "dependency:build-classpath", "-Dmdep.outputFile="+file)
	classpath, err := os.ReadFile(file)
	b.check(err)
	d := b.startDriver("java", "-cp", string(classpath), filepath.Join(dir, "Driver.java"), redistest.Start(b, fsync...).Addr, strconv.Itoa(callers))
	b.turn(d, jvmWarmUp, &sample{})
	return d
}

// etcd starts three members with their default settings, which include fsync, and returns a driver of their mutex.
func (b *bench) etcd() *driver {
	dir, work := b.inCheckout("deploy/bench/peers/etcd"), b.TempDir()
	server, program := filepath.Join(work, "etcd"), filepath.Join(work, "driver")
	b.command(dir, "go", "build", "-o", server, "go.etcd.io/etcd/server/v3")
	b.command(dir, "go", "build", "-o", program, ".")
	var members, endpoints []string
	for i := range 3 {
		members, endpoints = append(members, fmt.Sprintf("m%d=http://%s", i, b.freeAddress())), append(endpoints, "http://"+b.freeAddress())
	}
	for i, member := range members {
		name, peer, _ := strings.Cut(member, "=")
		p := &process{Cmd: exec.Command(server, "--name", name, "--data-dir", filepath.Join(work, name), "--log-level", "fatal",
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", strings.Join(members, ","),
			"--listen-client-urls", endpoints[i], "--advertise-client-urls", endpoints[i])}
		p.Stderr = os.Stderr
		b.check(p.Start())
		b.Cleanup(func() { p.end(syscall.SIGKILL) })
	}
	return b.startDriver(program, endpoints...)
}
