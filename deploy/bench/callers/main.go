// Command callers is an application whose callers arrive at a fixed rate, however slow the answers are. Each acquires
// the semaphore "work", works for a time, and releases it. The files beside this one do the same in other languages.
//
// The arguments are the URL, the number of clients, the limit, and the milliseconds of work, wait and timeout. Each
// line of stdin has a number of calls a second, and for how many milliseconds to make them. The command then prints
// how many calls were granted meanwhile. At the end of stdin it closes its clients, although calls are under way.
//
// The benchmark also builds this file against the last release, so it may use only what that release has.
package main

import (
	"cmp"
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/server/client"
)

func main() {
	var url string
	var count, limit int
	var work, wait, timeout time.Duration
	if _, err := fmt.Sscan(strings.Join(os.Args[1:], " "), &url, &count, &limit, &work, &wait, &timeout); err != nil {
		log.Fatal(err)
	}
	request := client.Request{
		Limit: limit, Wait: cmp.Or(wait*time.Millisecond, client.NoWait), Timeout: timeout * time.Millisecond,
	}
	clients := make([]*client.Client, count)
	for i := range clients {
		c, err := client.New(client.Config{URL: url})
		if err != nil {
			log.Fatal(err)
		}
		clients[i] = c
	}

	var grants atomic.Int64
	calls := 0
	callNext := func() {
		c := clients[calls%count]
		calls++
		go func() {
			if lease, err := c.Acquire(context.Background(), "work", request); err == nil {
				grants.Add(1)
				time.Sleep(work * time.Millisecond)
				_ = lease.Release() // A slow release goes on in the background.
			}
		}()
	}
	for {
		var perSecond, millis int64
		if _, err := fmt.Scan(&perSecond, &millis); err != nil {
			break
		}
		atRate(perSecond, millis, callNext)
		fmt.Println(grants.Swap(0))
	}

	var closing sync.WaitGroup
	for _, c := range clients {
		closing.Go(c.Close)
	}
	closing.Wait()
}

func atRate(perSecond, millis int64, call func()) {
	began := time.Now()
	for done, elapsed := int64(0), int64(0); elapsed < millis; {
		time.Sleep(2 * time.Millisecond)
		elapsed = min(time.Since(began).Milliseconds(), millis)
		for ; done < perSecond*elapsed/1000; done++ {
			call()
		}
	}
}
