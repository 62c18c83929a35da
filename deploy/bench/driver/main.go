// Command driver acquires and releases through the Go client as fast as it can, each caller on its own semaphore.
//
// The benchmark builds this one file against the checkout and against the last release, so it may use only what that
// release has. Each line of stdin gives the length of a run in milliseconds. After the run, the driver prints the
// number of pairs (an acquire and its release), the seconds that they took, and a pair's median time in nanoseconds.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/permitd/permitd/server/client"
)

func main() {
	url := flag.String("url", "", "of the server")
	callers := flag.Int("callers", 100, "goroutines")
	connections := flag.Int("connections", 1, "clients that the callers share")
	text := flag.String("request", `{"Limit":1}`, "a client.Request as JSON")
	names := flag.Int("names", 1, "semaphores that each caller lists")
	kind := flag.String("call", "pair", "pair, or what to do instead: consume, spent, full, or rest for a pair over REST")
	flag.Parse()
	var request client.Request
	check(json.Unmarshal([]byte(*text), &request))
	clients := make([]*client.Client, *connections)
	for i := range clients {
		c, err := client.New(client.Config{URL: *url})
		check(err)
		clients[i] = c
	}
	for {
		var millis int64
		if _, err := fmt.Scan(&millis); err != nil {
			return
		}
		took := make([][]time.Duration, *callers)
		began := time.Now()
		end := began.Add(time.Duration(millis) * time.Millisecond)
		var work sync.WaitGroup
		for i := range took {
			name := "bench" + strconv.Itoa(i)
			c, r, call := clients[i%len(clients)], withNames(request, name, *names), calls[*kind]
			work.Go(func() { took[i] = repeat(end, func() { call(c, name, r) }) })
		}
		work.Wait()
		seconds := time.Since(began).Seconds()
		all := slices.Concat(took...)
		slices.Sort(all)
		fmt.Println(len(all), seconds, all[len(all)/2].Nanoseconds())
	}
}

// withNames returns r with further semaphores, so that it lists count of them together with name.
func withNames(r client.Request, name string, count int) client.Request {
	if count > 1 {
		r.Also = map[string]int{}
	}
	for i := 1; i < count; i++ {
		r.Also[name+"/"+strconv.Itoa(i)] = 1
	}
	return r
}

// calls has the values of the flag -call.
var calls = map[string]func(c *client.Client, name string, r client.Request){
	"pair": func(c *client.Client, name string, r client.Request) {
		lease, err := c.Acquire(context.Background(), name, r)
		check(err)
		check(lease.Release())
	},
	"consume": func(c *client.Client, name string, r client.Request) {
		_, err := c.Consume(context.Background(), name, r)
		check(err)
	},
	// These two take what there is at their first call, and then get one refusal for each call.
	"spent": func(c *client.Client, name string, r client.Request) {
		untilRefused(func() (any, error) { return c.Consume(context.Background(), name, r) })
	},
	"full": func(c *client.Client, name string, r client.Request) {
		untilRefused(func() (any, error) { return c.Acquire(context.Background(), name, r) })
	},
	"rest": func(c *client.Client, name string, r client.Request) {
		grant, err := c.Grant(context.Background(), name, r)
		check(err)
		_, err = c.Release(context.Background(), grant.Secret, 0)
		check(err)
	},
}

func untilRefused(call func() (any, error)) {
	for _, err := call(); !errors.Is(err, client.ErrNoPermit); _, err = call() {
		check(err)
	}
}

// repeat calls do until end, at least once, and returns how long each call took.
func repeat(end time.Time, do func()) (took []time.Duration) {
	for began := time.Now(); began.Before(end) || took == nil; began = time.Now() {
		do()
		took = append(took, time.Since(began))
	}
	return took
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
