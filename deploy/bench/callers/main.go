// Command callers is an application that calls permitd as the benchmark orders. The files beside this one do the same
// in other languages.
//
// The arguments are the URL, the number of clients, the limit, and the milliseconds of work, wait and timeout. Each
// line of stdin is an order, which has a verb, a count and a number of milliseconds:
//
//	arrive 300 5000  For 5 s, 300 callers arrive each second, however slow the answers are. Each acquires the
//	                 semaphore "work", works, and releases it.
//	pace 2 5000      For 5 s, 2 callers consume a rate of 2/s and work, again and again.
//	queue 5000 40    5,000 jobs begin to wait for 4 permits of "jobs", and each then blocks for 40 ms. They do not count.
//	lag 20 150       From now on the program is busy. In Go and Java, 20 threads compute. In Python and JavaScript,
//	                 each round of the event loop blocks for 150 ms.
//
// After each order, the command prints how many calls were granted and how many have failed since the last order. At
// the end of stdin it closes its clients, although calls are under way.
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

type application struct {
	clients          []*client.Client
	request          client.Request
	work             time.Duration
	calls            int
	grants, failures atomic.Int64
}

func main() {
	a := newApplication()
	orders := map[string]func(int64, time.Duration){"arrive": a.arrive, "pace": a.pace, "queue": a.queue, "lag": lag}
	for {
		var verb string
		var count int64
		var millis time.Duration
		if _, err := fmt.Scan(&verb, &count, &millis); err != nil {
			break
		}
		orders[verb](count, millis*time.Millisecond)
		fmt.Println(a.grants.Swap(0), a.failures.Swap(0))
	}

	var closing sync.WaitGroup
	for _, c := range a.clients {
		closing.Go(c.Close)
	}
	closing.Wait()
}

func newApplication() *application {
	var url string
	var count, limit int
	var work, wait, timeout time.Duration
	if _, err := fmt.Sscan(strings.Join(os.Args[1:], " "), &url, &count, &limit, &work, &wait, &timeout); err != nil {
		log.Fatal(err)
	}
	a := &application{work: work * time.Millisecond, request: client.Request{
		Limit: limit, Wait: cmp.Or(wait*time.Millisecond, client.NoWait), Timeout: timeout * time.Millisecond,
	}}
	for range count {
		c, err := client.New(client.Config{URL: url})
		if err != nil {
			log.Fatal(err)
		}
		a.clients = append(a.clients, c)
	}
	return a
}

func (a *application) count(err error) {
	if err == nil {
		a.grants.Add(1)
	} else {
		a.failures.Add(1)
	}
}

func (a *application) arrive(perSecond int64, length time.Duration) {
	began := time.Now()
	for done, elapsed := int64(0), time.Duration(0); elapsed < length; {
		time.Sleep(2 * time.Millisecond)
		elapsed = min(time.Since(began), length)
		for ; done < perSecond*elapsed.Milliseconds()/1000; done++ {
			go a.call(a.clients[a.calls%len(a.clients)])
			a.calls++
		}
	}
}

func (a *application) call(c *client.Client) {
	lease, err := c.Acquire(context.Background(), "work", a.request)
	a.count(err)
	if err == nil {
		time.Sleep(a.work)
		_ = lease.Release() // A slow release goes on in the background.
	}
}

func (a *application) pace(callers int64, length time.Duration) {
	request := client.Request{Rate: fmt.Sprint(callers, "/s"), Wait: a.request.Wait, Timeout: a.request.Timeout}
	end := time.Now().Add(length)
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for time.Now().Before(end) {
				_, err := a.clients[0].Consume(context.Background(), "paced", request)
				a.count(err)
				time.Sleep(a.work)
			}
		})
	}
	running.Wait()
}

func (a *application) queue(jobs int64, each time.Duration) {
	for range jobs {
		go func() {
			if lease, err := a.clients[0].Acquire(context.Background(), "jobs", client.Request{Limit: 4}); err == nil {
				time.Sleep(each)
				_ = lease.Release()
			}
		}()
	}
}

func lag(threads int64, _ time.Duration) {
	for range threads {
		go func() {
			for spins := new(atomic.Int64); ; {
				spins.Add(1)
			}
		}()
	}
}
