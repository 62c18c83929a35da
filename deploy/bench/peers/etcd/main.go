// Command etcd locks and unlocks mutexes at the leader of the members that its arguments name. Input and output are those of
// deploy/bench/driver. With pause as its first argument, see longestPause.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	callers := flag.Int("callers", 100, "goroutines, each with a mutex of its own")
	flag.Parse()
	if flag.Arg(0) == "pause" {
		longestPause(flag.Args()[1:])
		return
	}
	session, err := concurrency.NewSession(leader(flag.Args()))
	check(err)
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
			work.Go(func() { took[i] = pairs(concurrency.NewMutex(session, fmt.Sprint("/bench", i)), end) })
		}
		work.Wait()
		seconds := time.Since(began).Seconds()
		all := slices.Concat(took...)
		slices.Sort(all)
		fmt.Println(len(all), seconds, all[len(all)/2].Nanoseconds())
	}
}

// leader returns a client that talks to the leader alone, which saves etcd a hop.
func leader(endpoints []string) *clientv3.Client {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
	check(err)
	for ; ; time.Sleep(100 * time.Millisecond) {
		for _, endpoint := range endpoints {
			if status, err := c.Status(ctx, endpoint); err == nil && status.Leader == status.Header.MemberId {
				c.SetEndpoints(endpoint)
				return c
			}
		}
		check(ctx.Err())
	}
}

func pairs(m *concurrency.Mutex, end time.Time) (took []time.Duration) {
	for began := time.Now(); began.Before(end) || took == nil; began = time.Now() {
		check(m.Lock(context.Background()))
		check(m.Unlock(context.Background()))
		took = append(took, time.Since(began))
	}
	return took
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
