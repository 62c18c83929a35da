package conformance

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/redisnode/redistest"
	"github.com/permitd/permitd/engine/testenv"
	"github.com/permitd/permitd/server/client"
)

var (
	length  = flag.Duration("time", 0, "how long servers are restarted in turn; each is at least twice")
	clients = flag.Int("clients", 5, "how many there are in each language")
)

const restartEvery = 2 * time.Second

// clientsPerPython is how many clients share one Python process. Its single thread competes with hundreds of Java's
// threads. With too many clients, it cannot reconnect them between two restarts, and their leases rightly expire.
const clientsPerPython = 25

// fleet has the state that all clients share.
type fleet struct {
	*testing.T
	limit    int
	file     string // for the judge
	restarts atomic.Int64
	over     atomic.Bool
	leases   atomic.Int64
	triers   atomic.Int64 // counts the callers of try that have had their first response

	mu    sync.Mutex
	slots map[int]string // has the name of each slot's holder
}

// The servers begin as the last release, so the first two restarts are a rolling upgrade.
func TestNobodyLosesALeaseWhenServersAreUpgradedAndRestartedInTurn(t *testing.T) {
	testenv.Need(t, node, python)
	needJava(t)
	var nodes []string
	for range 3 {
		nodes = append(nodes, redistest.Start(t).Addr)
	}
	var servers [2]*permitd
	for i := range servers {
		servers[i] = startFor(t, lastRelease(t), client.Config{URL: "http://"}, "--redis", strings.Join(nodes, ","))
		servers[i].program = current
	}

	c := &fleet{T: t, limit: *clients, file: workFile(t), slots: map[int]string{}}
	var work sync.WaitGroup
	for _, language := range []string{"Go", "Java", "JavaScript in Node", "Python with asyncio"} {
		newest := actors[language].start(t)
		for i := range *clients {
			if language == "Python with asyncio" && i > 0 && i%clientsPerPython == 0 {
				newest = actors[language].start(t)
			}
			a := newest
			name := fmt.Sprint(language, " ", i)
			url := servers[i%2].url
			if i%4 >= 2 {
				url += "," + servers[1-i%2].url
			}
			a.connect(name, url, "")
			work.Go(func() { c.work(a, name) })
		}
		// A try gives up after 15 s. It gets a process of its own, because hundreds of clients that redial can stall
		// one event loop that long.
		trier := actors[language].start(t)
		trier.connect(language, servers[0].url+","+servers[1].url, "")
		work.Go(func() { c.try(trier, language) })
	}
	testenv.AwaitEqual(t, "all languages try", 4, c.triers.Load)
	testenv.Await(t, "a lease is granted", func() (any, bool) { return c.leases.Load(), c.leases.Load() > 0 })

	began := time.Now()
	for i := 0; i < 4 || time.Since(began) < *length; i++ {
		next := time.After(restartEvery)
		servers[i%2].end(syscall.SIGTERM)
		servers[i%2].start()
		c.restarts.Add(1)
		<-next
	}
	c.over.Store(true)
	work.Wait()
	judgeWork(t, c.file, c.limit, int(c.leases.Load()))
	t.Logf("%d clients had %d leases during %d restarts", 4**clients, c.leases.Load(), c.restarts.Load())
}

// try takes a semaphore that nobody else uses, again and again. A permit that is stranded fails the next try.
func (c *fleet) try(a *actor, name string) {
	begun := sync.OnceFunc(func() { c.triers.Add(1) })
	for ; !c.over.Load(); time.Sleep(20 * time.Millisecond) {
		k := a.acquire(name, strings.Fields(name)[0], client.Request{Limit: 1, Wait: client.NoWait})
		e, ok := k.wait("granted")
		begun()
		if ok {
			a.order(order{Do: "release", As: k.as})
			e, ok = k.wait("released")
		}
		if !ok && e.Is != "unconfirmed" {
			c.Errorf("a try of %s: %+v", name, e)
			return
		}
	}
}

// work takes a permit again and again. It holds some for a moment, and others until a server has restarted.
func (c *fleet) work(a *actor, name string) {
	for !c.over.Load() {
		k := a.work(name, "load", client.Request{Limit: c.limit}, c.file)
		lease, ok := k.wait("granted")
		if !ok {
			c.Errorf("%s was not granted a lease: %+v", name, lease)
			return
		}
		c.leases.Add(1)
		slot := lease.Slots[0]
		c.mu.Lock()
		if other := c.slots[slot]; other != "" || slot >= c.limit {
			c.Errorf("%s and %s have permit %d of %d", name, other, slot, c.limit)
		}
		c.slots[slot] = name
		c.mu.Unlock()
		before := c.restarts.Load()
		time.Sleep(rand.N(100 * time.Millisecond))
		holdsLong := rand.N(10) == 0
		for holdsLong && c.restarts.Load() == before && !c.over.Load() {
			time.Sleep(10 * time.Millisecond)
		}
		c.mu.Lock()
		delete(c.slots, slot)
		c.mu.Unlock()
		a.order(order{Do: "release", As: k.as})
		if e, ok := k.wait("released"); !ok && e.Is != "unconfirmed" { // which takes a restart of more than 5 s
			c.Errorf("%s lost its lease: %+v", name, e)
		}
	}
}
