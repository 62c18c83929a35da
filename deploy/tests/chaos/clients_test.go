package chaos

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/permitd/permitd/server/client"
)

const (
	ttlMin         = 2 * time.Second
	waitMax        = 2 * time.Second
	requestTimeout = 5 * time.Second // for a request over REST
	tries          = 3               // for a request over REST, each at any server
)

// work takes permits again and again, over the lease channel or over REST.
func (w *world) work(ctx context.Context, rng *rand.Rand, id int) {
	for n := 0; ctx.Err() == nil; n++ {
		name := slices.Sorted(maps.Keys(semaphores))[rng.IntN(len(semaphores))]
		limit := semaphores[name]
		request := client.Request{
			Permits: 1 + rng.IntN(min(limit, 3)), Limit: limit,
			Wait: randomDuration(rng, waitMax), TTL: ttlMin + randomDuration(rng, ttlMin),
			Key: "chaos-" + strconv.Itoa(id) + "-" + strconv.Itoa(n),
		}
		l := lease{semaphore: name, holder: id, asked: w.now()}
		hold := randomDuration(rng, 50*time.Millisecond)
		if rng.IntN(20) == 0 {
			hold = randomDuration(rng, 2*ttlMin) // Such a long hold needs renewals.
		}
		var take takeFunc = w.overREST
		isStrict := name == strict
		if isStrict || rng.IntN(2) == 0 {
			take = w.overChannel
			request.ReleaseOnDisconnect = !isStrict && rng.IntN(3) == 0
			if rng.IntN(2) == 0 {
				request.Key = ""
			}
		}
		if isStrict {
			request.TTL = time.Hour
			request.Timeout = randomDuration(rng, 2*waitMax)
		}
		if request.Key != "" && rng.IntN(2) == 0 {
			take = w.polling(take)
		}
		if err := take(rng, l, request, hold); err != nil {
			if isStrict && (errors.Is(err, client.ErrSuperseded) || errorKind(err) == "lost: moved") {
				w.t.Errorf("a late attempt harmed a live request of client %d: %v", id, err)
			}
			w.history.fail(errorKind(err))
			time.Sleep(randomDuration(rng, 50*time.Millisecond))
		}
	}
}

// takeFunc asks for a lease, works under it for the time hold, and adds it to the history.
type takeFunc func(rng *rand.Rand, l lease, request client.Request, hold time.Duration) error

// polling returns a takeFunc that calls take again and again with a Stay, each time at any server. Some polls leave
// out their place, and some pollers never come back.
func (w *world) polling(take takeFunc) takeFunc {
	return func(rng *rand.Rand, l lease, request client.Request, hold time.Duration) error {
		request.Stay = time.Second
		if rng.IntN(4) > 0 {
			request.Wait = client.NoWait
		}
		for {
			err := take(rng, l, request, hold)
			p, refused := errors.AsType[*client.Problem](err)
			if !refused || !p.Is(client.ErrNoPermit) || rng.IntN(20) == 0 {
				return err
			}
			w.history.fail("poll")
			request.Place = ""
			if rng.IntN(4) > 0 {
				request.Place = p.Place
			}
			time.Sleep(randomDuration(rng, request.Stay/4))
		}
	}
}

// randomDuration returns a duration above 0 and up to most.
func randomDuration(rng *rand.Rand, most time.Duration) time.Duration {
	return 1 + time.Duration(rng.Int64N(int64(most)))
}

func (w *world) randomClient(rng *rand.Rand) *client.Client {
	if rng.IntN(2) == 0 {
		return w.roaming
	}
	return w.servers[rng.IntN(len(w.servers))].remote
}

// granted notes the answer of a server.
func (l *lease) granted(now time.Duration, g client.Grant) {
	l.from, l.fence = now, g.Fence
	for _, p := range g.Permits {
		l.slots = append(l.slots, p.Slots...)
	}
}

// overChannel holds a lease as programs do that use our client, and believes what that says.
func (w *world) overChannel(rng *rand.Rand, l lease, request client.Request, hold time.Duration) error {
	from := w.randomClient(rng)
	if request.ReleaseOnDisconnect { // This option is safe only if no faulty link ends the connection.
		from = w.servers[rng.IntN(len(w.servers))].client
	}
	held, err := from.Acquire(w.t.Context(), l.semaphore, request)
	if err != nil {
		return err
	}
	l.granted(w.now(), held.Grant)
	for end := l.from + hold; held.Context().Err() == nil && w.now() < end; time.Sleep(5 * time.Millisecond) {
		now := w.now()
		l.until = max(l.until, now+held.Validity())
		w.use(l)
	}
	l.until = min(l.until, w.now())
	w.history.add(l)
	return held.Release()
}

// overREST holds a lease that it renews itself. It counts the validity from the question on, so that an answer which is
// read late does no harm. Some leases are never given back.
func (w *world) overREST(rng *rand.Rand, l lease, request client.Request, hold time.Duration) error {
	var granted client.Grant
	err := w.ask(rng, &l, func(ctx context.Context, c *client.Client) (g client.Grant, err error) {
		granted, err = c.Grant(ctx, l.semaphore, request)
		return granted, err
	})
	if err != nil {
		return err
	}
	l.granted(w.now(), granted)
	for end := l.from + hold; w.now() < min(end, l.until); {
		w.use(l)
		time.Sleep(min(end-w.now(), ttlMin/4))
		w.use(l)
		if w.now() < end {
			// If the renewal fails, the holder goes on for as long as its lease is valid.
			_ = w.ask(rng, &l, func(ctx context.Context, c *client.Client) (client.Grant, error) {
				return c.Renew(ctx, granted.Secret, 0)
			})
		}
	}
	if rng.IntN(20) == 0 {
		w.history.add(l)
		return nil
	}
	l.until = min(l.until, w.now())
	w.history.add(l)
	return w.ask(rng, &l, func(ctx context.Context, c *client.Client) (client.Grant, error) {
		_, err := c.Release(ctx, granted.Secret, 0)
		return client.Grant{}, err
	})
}

// ask makes the same request until it is answered, a few times, and notes how long the lease is valid. What is answered
// only when the lease was not valid any more does not count.
func (w *world) ask(
	rng *rand.Rand, l *lease, do func(context.Context, *client.Client) (client.Grant, error),
) (err error) {
	for range tries {
		ctx, cancel := context.WithTimeout(w.t.Context(), requestTimeout)
		sent := w.now()
		var g client.Grant
		g, err = do(ctx, w.randomClient(rng))
		cancel()
		if err == nil && (l.until == 0 || w.now() < l.until) {
			l.until = max(l.until, sent+time.Duration(g.ValidityMS)*time.Millisecond)
		}
		if p, answered := errors.AsType[*client.Problem](err); err == nil || answered && p.Status < 500 {
			return err
		}
	}
	return err
}

// errorKind returns what an error is counted as.
func errorKind(err error) string {
	if p, ok := errors.AsType[*client.Problem](err); ok {
		return p.Kind
	}
	if lost, ok := errors.AsType[*client.LostError](err); ok {
		return "lost: " + lost.Reason
	}
	return "no answer"
}
