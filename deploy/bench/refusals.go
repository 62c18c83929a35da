package main

// This file measures a flood of requests that are refused, which is the moment for which a limiter exists.

import (
	"fmt"
	"net/http"

	"github.com/permitd/permitd/engine/redisnode/redistest"
)

// refusalRows compare refusals with requests that pass, and with the refusals of other products.
var refusalRows = []row{
	{
		"refused-consume",
		"the server's CPU for a spent rate beside a grant, 100 callers on one connection, one Redis",
		refusedOnChannel("spent", `{"Rate":"1/h"}`, "consume", `{"Rate":"1000000/m"}`),
	},
	{
		"refused-acquire",
		"the same for a full concurrency beside a pair",
		refusedOnChannel("full", `{"Limit":1,"PerUser":true,"Wait":-1}`, "pair", `{"Limit":1,"PerUser":true}`),
	},
	{"refused-rest", "the same for a spent rate over REST, 50 connections", (*bench).refusedOverREST},
	{
		"refused-nethttp",
		"a route whose users have spent their rate, 50 connections, one Redis: net/http",
		refusedRoute((*bench).netHTTP),
	},
	{"refused-fastapi", "the same, FastAPI", refusedRoute((*bench).fastAPI)},
	{"refused-flask", "the same, Flask", refusedRoute((*bench).flask)},
	{"refused-express", "the same, Express", refusedRoute((*bench).express)},
	{"refused-spring", "the same, Spring Boot", refusedRoute((*bench).spring)},
}

// These are the targets for a refusal, as ratios to a request that passes.
const (
	refusalCPUMax  = 1.1
	refusalRateMin = 0.9
)

// refusedOnChannel takes the driver's flags -call and -request for the side that is refused, and then for the other.
func refusedOnChannel(refusedCall, refusedRequest, grantedCall, grantedRequest string) func(*bench) {
	return func(b *bench) {
		drive := func(call, request string) *driver {
			return b.goDriver(b.startServer(redistest.Start(b).Addr), "-call", call, "-request", request)
		}
		refused, granted := b.alternate(drive(refusedCall, refusedRequest), drive(grantedCall, grantedRequest))
		b.compareServers(refused, granted)
	}
}

func (b *bench) refusedOverREST() {
	start := func(rate string) *webApp {
		server := b.startServer(redistest.Start(b).Addr)
		body := fmt.Sprintf(`{"rate":%q}`, rate)
		app := &webApp{driver: &driver{pid: server.Process.Pid, server: server}, header: "RateLimit"}
		app.request = "POST /v1/semaphores/search%%2Fuser%d/consume HTTP/1.1\r\nHost: 127.0.0.1\r\n" +
			fmt.Sprintf("Content-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		for range webConnections {
			app.callers = append(app.callers, b.newLeanCaller(server))
		}
		return app
	}
	refused, granted := b.spendRates(start("1/h")), start("1000000/m")
	b.alternateApps(refused, granted)
	sampleOf := func(app *webApp) sample {
		return sample{pairs: app.requests, seconds: app.seconds, used: cpuTimes{server: app.used.server}}
	}
	b.compareServers(sampleOf(refused), sampleOf(granted))
}

func (b *bench) compareServers(refused, granted sample) {
	ratio := (refused.used.server.Seconds() / refused.pairs) / (granted.used.server.Seconds() / granted.pairs)
	b.atMost(refusalCPUMax, ratio, "x the CPU")
	b.note = fmt.Sprintf("%.0f beside %.0f a second; CPU %s beside %s",
		refused.rate(), granted.rate(), refused.cpu(), granted.cpu())
}

// refusedRoute compares permitd's refusals with its requests that pass, and with the usual limiter's refusals.
func refusedRoute(prepare func(*bench) webFramework) func(*bench) {
	return func(b *bench) {
		const oneAnHour = "ONE_AN_HOUR=1"
		f := prepare(b)
		refused := b.spendRates(b.startWithPermitd(f.ours, oneAnHour))
		passing := b.startWithPermitd(f.ours)
		theirs := b.spendRates(b.startWithPeer(f.theirs, f.peerHeader, oneAnHour))
		b.alternateIn(f, refused, passing, theirs)
		b.atMost(refusalCPUMax, refused.ownCPU()/passing.ownCPU(), "x the CPU of a request that passes")
		b.atLeast(refusalRateMin, refused.rate()/passing.rate(), "x its rate")
		b.report(refused.rate()/theirs.rate(), "x the refusals of "+f.peer)
		b.note = fmt.Sprintf("%.0f beside %.0f and %.0f requests/s; CPU %s beside %s and %s",
			refused.rate(), passing.rate(), theirs.rate(), refused.cpu(), passing.cpu(), theirs.cpu())
	}
}

// spendRates has each user of an application make the one request that its rate allows. It returns app.
func (b *bench) spendRates(app *webApp) *webApp {
	for user := range int64(webUsers) {
		if status := app.callers[0].callAs(app, user); status != http.StatusOK {
			b.Fatalf("bench: got the status %d for a user's first request, want 200", status)
		}
	}
	app.isSpent = true
	return app
}
