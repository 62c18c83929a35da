package conformance

// This file has the scenarios with a server that is too old for the libraries.

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

// oldServer welcomes each client with the features that the function returns. It refuses each request with no_permit,
// and fails the test if a request arrives although a required feature is missing.
func oldServer(t *testing.T, features func() []string) (url string) {
	return scriptedServer(t, func(p *peer) {
		announced := features()
		p.hasLeader = true
		p.send(message{"type": "welcome", "features": announced})
		p.serve(func(m message) {
			if !slices.Equal(announced, requiredFeatures) {
				t.Errorf("a server with only the features %v got %v, want no request", announced, m)
			}
			p.refuse(m, 423, "no_permit")
		})
	})
}

func (k *ask) failsAtOldServer() {
	const want = "the server is too old for this library: it needs permitd 0.25 or later"
	k.actor.t.Helper()
	if e := k.failsAs("upgrade_required"); e.Unavailable || !strings.Contains(e.Detail, want) {
		k.actor.t.Errorf("got %+v, want no outage, and the text %q", e, want)
	}
}

// The acquires may wait for a day, so a client that retried would time the test out.
func refuseOldServer(t *testing.T, a *actor) {
	lists := [][]string{nil}
	for i := range requiredFeatures {
		lists = append(lists, slices.Concat(requiredFeatures[:i], requiredFeatures[i+1:]))
	}
	for _, features := range lists {
		url := oldServer(t, func() []string { return features })
		a.connect(url, url, "")

		a.acquire(url, "llm", client.Request{Cost: tokens(5)}).failsAtOldServer()
		a.ask(order{Do: "consume", Client: url, Semaphore: "sms", Request: request{Rate: "1/h"}}).failsAtOldServer()
	}
}

// During an upgrade, a call goes to the server that is new enough. A client that was refused works after the upgrade.
func useUpgradedServer(t *testing.T, a *actor) {
	var upgraded atomic.Bool
	url := oldServer(t, func() []string {
		if upgraded.Load() {
			return requiredFeatures
		}
		return nil
	})
	a.connect("anna", url, "")
	a.connect("ben", url+","+start(t, "--data", ":memory:").url, "")

	a.acquire("anna", "gpu", client.Request{Limit: 1}).failsAtOldServer()
	a.acquire("ben", "gpu", client.Request{Limit: 1}).expect("granted")

	upgraded.Store(true)
	a.acquire("anna", "gpu", client.Request{Limit: 1}).failsAs("no_permit")
}

// A holder with little time dials all servers in parallel. The server that it dials first is slow, and answers only
// when the client has hung up on the other, which is too old. Giving up the slow dial would cost the lease.
func passOldServerInParallelDial(t *testing.T, a *actor) {
	oldServerLeft, noteLeft := context.WithCancel(t.Context())
	defer noteLeft()
	attached := make(chan struct{})
	var open, dialled atomic.Bool
	slowOrOld := func(p *peer) {
		switch {
		case !open.Load(): // The scenario must not begin at this server.
		case !dialled.Swap(true):
			<-oldServerLeft.Done()
			p.welcome()
			p.grantAll(time.Hour, sync.OnceFunc(func() { close(attached) }))
		default:
			p.send(message{"type": "welcome"})
			p.serve(func(m message) { t.Errorf("the old server got %v, want no request", m) })
			noteLeft()
		}
	}
	others := scriptedServer(t, slowOrOld) + "," + scriptedServer(t, slowOrOld)
	lease, first := holdAtFirstServer(t, a, "anna", 4*time.Second, others)

	open.Store(true)
	_ = first.ws.Close()

	testenv.Receive(t, "the client attaches its lease at the slow server", attached)
	lease.release()
}
