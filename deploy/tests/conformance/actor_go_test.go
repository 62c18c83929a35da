package conformance

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/permitd/permitd/deploy/internal/judge"
	"github.com/permitd/permitd/server/client"
)

// goJob is an acquire of the Go actor, and the work under its lease.
type goJob struct {
	order
	cancel  context.CancelFunc
	lease   chan *client.Lease // has it from the grant on
	end     <-chan struct{}    // closed by release
	release func()
}

// goActor follows orders with Go clients, which have the Log and the HTTP of base. After the last order it closes them.
func goActor(in io.Reader, events io.Writer, base client.Config) {
	clients := map[string]*client.Client{}
	invalid := map[string]error{} // An invalid configuration is reported at the first acquire.
	jobs := map[string]*goJob{}
	var work sync.WaitGroup
	defer work.Wait()
	alive, exit := context.WithCancel(context.Background())
	defer exit()
	for orders := json.NewDecoder(in); ; {
		o := order{events: events}
		if orders.Decode(&o) != nil {
			return
		}
		switch j, from := jobs[o.As], clients[o.Client]; o.Do {
		case "connect":
			clients[o.Client], invalid[o.Client] = client.New(o.config(base))
			if c := clients[o.Client]; c != nil {
				work.Go(func() {
					<-alive.Done()
					c.Close()
				})
			}
		case "acquire":
			if err := invalid[o.Client]; err != nil {
				o.reportError("failed", err)
				continue
			}
			ctx, cancel := context.WithCancel(context.Background())
			if o.Withhold { // Otherwise a scenario that fails before its cancel would hang.
				context.AfterFunc(alive, cancel)
			}
			working, release := context.WithCancel(alive)
			j = &goJob{
				order: o, cancel: cancel, lease: make(chan *client.Lease, 1), end: working.Done(), release: release,
			}
			jobs[o.As] = j
			work.Go(func() { j.hold(ctx, from) })
		case "consume":
			work.Go(func() { o.consume(from) })
		case "probe":
			work.Go(func() { o.probe(from, base) })
		case "nest":
			work.Go(func() { o.nest(from) })
		case "cancel":
			j.cancel()
		case "settle":
			_ = j.settle(o)
		case "try_settle":
			if err := j.settle(o); err != nil {
				o.reportError("failed", err)
			} else {
				o.report(event{Is: "succeeded"})
			}
		case "fail":
			lease := <-j.lease
			lease.MarkUnfinished()
			j.release()
		case "finish":
			lease := <-j.lease
			lease.MarkFinished()
			j.release()
		case "release", "release_plainly":
			j.release()
		case "close":
			from.Close()
			o.report(event{Is: "closed"})
		}
	}
}

// config adds the settings of a connect order to cfg.
func (o order) config(cfg client.Config) client.Config {
	cfg.URL, cfg.Token = o.URL, o.Token
	cfg.Headers = headerLines(o.Headers)
	if o.CA != "" {
		cfg.TLS = trusting(must(os.ReadFile(o.CA)))
	}
	return cfg
}

func (j *goJob) settle(o order) (err error) {
	lease := <-j.lease
	if o.Used != nil {
		err = lease.Settle(o.Used)
	}
	if o.Backoff != "" {
		err = lease.Backoff(must(time.ParseDuration(o.Backoff)))
	}
	j.lease <- lease
	return err
}

func (o order) consume(from *client.Client) {
	request := client.Request{Cost: o.Request.Cost, Rate: o.Request.Rate, Peek: o.Request.Peek, Refill: o.Request.Refill}
	request.Key = o.Request.Key
	if o.Request.Wait != "" {
		request.Wait = must(time.ParseDuration(o.Request.Wait))
	}
	done, err := from.Consume(context.Background(), o.Semaphore, request)
	if err != nil {
		o.reportError("failed", err)
		return
	}
	o.report(event{Is: "consumed", Cost: done.Cost, Budgets: done.Budgets, OverLimit: done.OverLimit})
}

func (o order) nest(from *client.Client) {
	var all sync.WaitGroup
	for range o.Count {
		all.Go(func() {
			var inner *client.Lease
			outer, err := from.Acquire(context.Background(), "jobs", client.Request{Limit: 10})
			if err == nil {
				inner, err = from.Acquire(outer.Context(), "db", client.Request{Limit: 10})
			}
			if err != nil {
				o.reportError("failed", err)
				return
			}
			err = errors.Join(inner.Release(), outer.Release())
			if errors.Is(err, client.ErrLost) { // A release that is only slow goes on in the background.
				o.reportError("failed", err)
			}
		})
	}
	all.Wait()
	o.report(event{Is: "released"})
}

// forGo returns the request as the Go client takes it.
func (r request) forGo() client.Request {
	duration := func(text, fallback string) time.Duration { return must(time.ParseDuration(cmp.Or(text, fallback))) }
	converted := client.Request{
		Limit: r.Limit, Rate: r.Rate, Peek: r.Peek, Key: r.Key, TakeOver: r.TakeOver,
		Also: r.Also, Attributes: r.Attributes, Cost: r.Cost,
		Supersede: r.Supersede, SupersedeHolders: r.SupersedeHolders, ReleaseOnDisconnect: r.ReleaseOnDisconnect,
		Wait:    cmp.Or(duration(r.Wait, "24h"), client.NoWait),
		Stay:    duration(r.Stay, "0"),
		TTL:     duration(r.TTL, "0"),
		Timeout: duration(r.Timeout, "0"),
	}
	if r.Permits != "" {
		converted.Permits = client.AllFree
		converted.Wait = 0
	}
	return converted
}

// hold acquires, works and releases, and reports each step.
func (j *goJob) hold(ctx context.Context, from *client.Client) {
	r := j.Request.forGo()
	r.Waiting = func(w client.Waiting) {
		if w.Err != nil {
			j.reportError("unreachable", w.Err)
			return
		}
		j.report(event{Is: "waiting", Ahead: w.Ahead, AheadTotal: w.AheadTotal, Cause: w.Cause, Budget: w.Budget})
		if j.Withhold {
			<-ctx.Done()
		}
	}
	var lease *client.Lease
	var err error
	if j.AnyOf != nil {
		lease, err = from.AcquireAny(ctx, j.AnyOf, r)
	} else {
		lease, err = from.Acquire(ctx, j.Semaphore, r)
	}
	if err != nil {
		j.reportError("failed", err)
		return
	}
	j.lease <- lease
	j.write(lease)
	held := lease.Permits[0]
	j.report(event{
		Is: "granted", ID: lease.ID, Fence: lease.Fence, Slots: held.Slots, SlotNames: held.SlotNames,
		Cost: held.Cost, Budgets: lease.Budgets, OverLimit: lease.OverLimit, Semaphore: lease.Semaphore(),
	})
	if j.work(lease, lease.Context().Done()) && j.Linger {
		j.report(event{Is: "stopping"})
		j.work(lease, nil)
	}
	if err := lease.Release(); err != nil {
		j.reportError("unconfirmed", err)
		return
	}
	j.report(event{Is: "released"})
}

// work writes until the order to release, or until it is stopped.
func (j *goJob) work(lease *client.Lease, stop <-chan struct{}) (stopped bool) {
	for {
		select {
		case <-stop:
			return true
		case <-j.end:
			return false
		case <-time.After(20 * time.Millisecond):
			j.write(lease)
		}
	}
}

func (j *goJob) write(lease *client.Lease) {
	if j.Work != "" && (j.Linger || lease.Validity() > 0) {
		if err := judge.Work(j.Work, lease.Permits[0].Slots[0], lease.Fence); err != nil {
			log.Print(err)
		}
	}
}

func (o order) report(e event) {
	e.As = o.As
	_, _ = o.events.Write(append(must(json.Marshal(e)), '\n')) // a late callback may find the test over
}

func (o order) reportError(is string, err error) {
	e := event{Is: is, Detail: err.Error(), Unavailable: client.IsUnavailable(err)}
	if lost, ok := errors.AsType[*client.LostError](err); ok {
		e = event{Is: "lost", Reason: lost.Reason, Detail: lost.Detail}
	}
	if refused, ok := errors.AsType[*client.Problem](err); ok {
		e.Kind = refused.Kind
		e.Budgets = refused.Budgets()
		e.HeldBy = refused.HeldBy
		_ = json.Unmarshal(must(json.Marshal(refused)), &e.Fields) // A struct is always a JSON object.
	} else if e.Unavailable {
		e.Kind = "unavailable"
	}
	o.report(e)
}

func headerLines(headers map[string]string) (lines string) {
	for name, value := range headers {
		lines += name + ": " + value + "\n"
	}
	return lines
}
