package chaos

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/permitd/permitd/deploy/internal/released"
	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// In this table, one of two servers is sick but alive. The other must grant, and no job may be lost. A case takes up to
// a minute, and needs an idle machine.
//
//	go test ./deploy/tests/chaos -run Sick/Sentinel -all-sicknesses -parallel 4 [-program /path/to/permitd]

var allSicknesses = flag.Bool("all-sicknesses", false, "run the whole table of sick servers, and not only one case")

const (
	// quickSickness names the case that runs without -all-sicknesses.
	quickSickness = "one Redis/resets at each read"
	// jobsAtRisk start evenly over a third of the default TTL, so that a fault meets each phase of their renewals.
	jobsAtRisk, renewalInterval = 20, 10 * time.Second
	// settleTime is when the servers have stopped changing places, and a job without renewals since then has ended.
	settleTime = 40 * time.Second

	sentinelScheme = "redis+sentinel"
)

var sickStores = map[string]func(*world){
	"three nodes": func(w *world) { w.startNodes(3, 3) },
	"one Redis":   func(w *world) { w.startNodes(1, 3) },
	"Sentinel":    (*world).startSentinelNode,
}

var sicknesses = map[string]func(*sickPair){
	"isolated": func(p *sickPair) {
		p.startBoth(p.sick, p.healthy)
		p.expectJobsToSurvive(func() {
			p.silence("others-"+p.sick.name, "others-"+p.healthy.name, fromClients+p.sick.name)
		})
		p.expectGrant()
	},
	// Callers reach both servers, so either may lead in the end.
	"split": func(p *sickPair) {
		p.startBoth(p.sick, p.healthy)
		p.expectJobsToSurvive(func() { p.silence("others-"+p.sick.name, "others-"+p.healthy.name) })
		if got := strings.Count(p.sick.Log()+p.healthy.Log(), "so this one takes over"); got > 4 {
			p.t.Errorf("the servers took over %d times, want at most twice each", got)
		}
	},
	"resets at each write": func(p *sickPair) {
		p.startBoth(p.sick, p.healthy)
		p.expectJobsToSurvive(func() {
			p.resetAtScript("write.lua")
			p.expectGrant()
		})
	},
	"resets at each read": func(p *sickPair) {
		p.startBoth(p.healthy, p.sick)
		p.resetAtScript("read.lua")
		p.healthy.Kill()
		p.sick.AwaitLog("(starts an election)")
		p.start(p.healthy)
		p.expectGrant()
	},
}

func TestASickServerGivesWayAndLosesNoJob(t *testing.T) {
	testenv.Need(t, "redis-server")
	run := func(name, store, sickness string, sickIsOld bool) {
		if !*allSicknesses && name != quickSickness {
			return
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sicknesses[sickness](newSickPair(t, sickStores[store], sickIsOld))
		})
	}
	for sickness := range sicknesses {
		for store := range sickStores {
			run(store+"/"+sickness, store, sickness, false)
		}
		// It is the healthy server that must act, so only the sick one may be of an earlier release.
		run("the last release/"+sickness, "three nodes", sickness, true)
	}
}

// sickPair is a cluster of two servers, of which one is going to be sick.
type sickPair struct {
	*world
	sick, healthy *server
	programs      map[*server]string
}

func newSickPair(t *testing.T, startStore func(*world), sickIsOld bool) *sickPair {
	p := &sickPair{world: newWorld(t)}
	startStore(p.world)
	p.addServer() // The first server stays unused, because the others reach it without a link.
	p.sick, p.healthy = p.addServer(), p.addServer()
	if p.scheme == sentinelScheme {
		p.sick.args = append(p.sick.args, "--accept-failover-risk")
		p.healthy.args = append(p.healthy.args, "--accept-failover-risk")
	}
	program := cmp.Or(*serverProgram, current)
	p.programs = map[*server]string{p.sick: program, p.healthy: program}
	if sickIsOld {
		old, err := released.Last.Program()
		testenv.NoError(t, err)
		p.programs[p.sick] = old
	}
	return p
}

// startSentinelNode starts one node that Sentinels name. They name its entrance, so the servers use their links.
func (w *world) startSentinelNode() {
	w.startNodes(1, 3)
	sentinels := redistest.StartSentinels(w.t, &redistest.Server{Addr: w.entrances[0]})
	w.entrances[0] = redistest.Hosts(sentinels) + "/main"
	w.scheme = sentinelScheme
}

func (p *sickPair) start(r *server) { r.Start(p.programs[r], r.args...) }

func (p *sickPair) startBoth(leader, follower *server) {
	for _, r := range []*server{leader, follower} {
		p.start(r)
		r.AwaitReady()
	}
}

// silence lets nothing through the links with these names, until the test ends.
func (p *sickPair) silence(names ...string) {
	for _, l := range p.links {
		if slices.Contains(names, l.name) {
			p.t.Cleanup(l.silence())
		}
	}
}

// resetAtScript ends the sick server's connection to a node whenever it calls a script of package redisnode.
func (p *sickPair) resetAtScript(file string) {
	script, err := os.ReadFile("../../../engine/redisnode/" + file)
	testenv.NoError(p.t, err)
	hash := fmt.Appendf(nil, "%x", sha1.Sum(script))
	for _, l := range p.links {
		if strings.HasPrefix(l.name, p.sick.name+"-node") {
			l.resetAt.Store(&hash)
		}
	}
}

// expectGrant waits until the healthy server leads and grants.
func (p *sickPair) expectGrant() {
	began := time.Now()
	testenv.Await(p.t, "the healthy server leads and grants", func() (any, bool) {
		ctx, cancel := context.WithTimeout(p.t.Context(), time.Second)
		defer cancel()
		err := p.healthy.Probe("/leader")
		if err == nil {
			_, err = p.healthy.client.Grant(ctx, "probe", client.Request{Limit: 100})
		}
		return err, err == nil
	})
	p.logEvent("the healthy server grants after %v", time.Since(began).Round(time.Millisecond))
}

// expectJobsToSurvive starts jobs of permitd run with default settings at both servers, and then causes a fault.
func (p *sickPair) expectJobsToSurvive(fault func()) {
	urls := []string{p.sick.front, p.healthy.front}
	var finishes []func() error
	for range jobsAtRisk {
		finishes = append(finishes, p.startJob(strings.Join(urls, ",")))
		slices.Reverse(urls)
		time.Sleep(renewalInterval / jobsAtRisk)
	}
	testenv.AwaitEqual(p.t, "the running jobs", jobsAtRisk, func() int {
		s, _ := p.healthy.client.Semaphore(p.t.Context(), "jobs") // After an error, the count is 0.
		return s.Status.InUse
	})

	fault()
	time.Sleep(settleTime)

	for i, finish := range finishes {
		if err := finish(); err != nil {
			p.t.Errorf("job %d: got %v, want it to succeed", i, err)
		}
	}
}

// startJob starts a job that runs until finish closes its input.
func (p *sickPair) startJob(urls string) (finish func() error) {
	job := exec.CommandContext(p.t.Context(), current, "run", "jobs", "--limit", fmt.Sprint(jobsAtRisk), "--url", urls,
		"--", "cat")
	var said bytes.Buffer
	job.Stdout, job.Stderr = io.Discard, &said
	input, err := job.StdinPipe()
	testenv.NoError(p.t, err)
	testenv.NoError(p.t, job.Start())
	return func() error {
		_ = input.Close() // A job that was lost has ended already.
		if err := job.Wait(); err != nil {
			return fmt.Errorf("%w: %s", err, &said)
		}
		return nil
	}
}
