package engine

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

const (
	maxSemaphoresDefault = 100_000
	leaderlessMax        = 10 * time.Second // without a leader, before whoever waits is told so
	redialAfter          = 100 * time.Millisecond
)

// Engine leases permits of semaphores to the clients of one replica. It leads, or it passes their requests on to the
// replica that does. Safe for concurrent use.
type Engine struct {
	cfg     Config
	quorum  *quorum.Replica
	work    sync.WaitGroup
	stop    context.CancelFunc // ends follow
	clients clients            // the requests of this replica's clients

	culprit atomic.Value // a string, see FreezeMemory

	mu      sync.Mutex // guards leading
	leading *leader    // nil: another replica leads, or none
}

// Open starts an engine. It returns at once; Ready tells when it can serve. It fails on a configuration that cannot work.
func Open(cfg Config) (*Engine, error) {
	if cfg.MaxSemaphores == 0 {
		cfg.MaxSemaphores = maxSemaphoresDefault
	}
	if cfg.Now == nil {
		cfg.Now = quorum.Now
	}
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	e := &Engine{cfg: cfg}
	e.clients.memory.Limit, e.clients.pending.Limit = cfg.MaxBytes, pendingMax
	e.clients.open(cfg.Now, func() string { return e.quorum.Secret() })
	var err error
	e.quorum, err = quorum.Open(quorum.Config{
		Nodes: cfg.Nodes, Announce: cfg.Announce, Lead: e.lead, Durable: cfg.Durable, Now: cfg.Now, Log: cfg.Log,
		Seed: cfg.Seed, AnnounceFunc: cfg.AnnounceFunc, Check: semaphore.CheckRecord,
	})
	if err != nil {
		e.clients.close()
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	e.stop = stop
	e.work.Go(func() { e.follow(ctx) })
	return e, nil
}

// Close ends all requests with ErrClosed and hands over if this replica leads. Leases live on until their TTL.
func (e *Engine) Close() {
	e.clients.close()
	e.stop()
	if l := e.leader(); l != nil {
		l.recorder.flush()
	}
	e.quorum.Close()
	e.work.Wait()
}

// Ready returns nil once a leader answers this replica. When ctx ends before that, the error says why none does.
func (e *Engine) Ready(ctx context.Context) error {
	if err := e.quorum.Ready(ctx); err != nil {
		return err
	}
	if err := e.clients.connected(ctx); err != nil {
		leader, _ := e.quorum.Leader()
		return fmt.Errorf("%w: this replica cannot connect to the leader at %s", ErrNoLeader, leader.Announce)
	}
	return nil
}

// Leader is the replica that a quorum of the nodes names as the leader, and a channel that is closed when that changes.
func (e *Engine) Leader() (Leader, <-chan struct{}) { return e.quorum.Leader() }

// Leaderless reports that this replica has not reached a leader for 10 s. Another one may.
func (e *Engine) Leaderless() bool {
	e.clients.mu.Lock()
	defer e.clients.mu.Unlock()
	return e.clients.leaderless
}

// Nodes returns the state of each node.
func (e *Engine) Nodes() []NodeStatus { return e.quorum.Nodes() }

// Recover gives up nodes that are lost for good, by name, so that the others may start without them. Use it only when the
// lost nodes will never come back with their data: what they alone knew is gone.
func (e *Engine) Recover(ctx context.Context, without []string) error {
	return e.quorum.Recover(ctx, without)
}

// follow keeps this replica connected to the leader while that is another one.
func (e *Engine) follow(ctx context.Context) {
	told := "" // the last error
	for ctx.Err() == nil {
		leader, changed := e.quorum.Leader()
		if leader.ID == "" || leader.Self || e.cfg.Dial == nil {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		if err := e.followOne(ctx, leader, changed); err != nil && ctx.Err() == nil {
			if text := err.Error(); text != told { // it is tried ten times a second
				e.cfg.Log.Warn("no connection to the leader", "leader", leader.Announce, "error", err)
				told = text
			}
			select {
			case <-changed:
			case <-time.After(redialAfter):
			case <-ctx.Done():
			}
		}
	}
}

// followOne serves the clients of this replica over a connection to the leader, until that breaks or another one leads.
func (e *Engine) followOne(ctx context.Context, leader Leader, changed <-chan struct{}) error {
	dialing, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a dial to a replica that is gone must not keep this one from the next leader
		select {
		case <-changed:
			cancel()
		case <-dialing.Done():
		}
	}()
	conn, err := e.cfg.Dial(dialing, leader.Announce)
	if err != nil {
		return err
	}
	defer context.AfterFunc(dialing, func() { _ = conn.Close() })() // ends Receive
	sender := newSender(conn)
	sender.command(command{Ping: true, Version: &version{e.Format(), quorum.NewestFormat()}})
	e.clients.connect(sender, leader.Term)
	defer func() {
		e.clients.disconnect(sender)
		sender.close()
	}()
	for {
		var answers []answer
		if err := receive(conn, &answers); err != nil {
			if dialing.Err() != nil {
				return nil
			}
			return err
		}
		e.clients.hear(answers)
	}
}

// Serve answers another replica over its connection as long as this one leads. It returns when the connection ends.
func (e *Engine) Serve(conn Conn, replica string) error {
	defer func() { _ = conn.Close() }()
	l := e.leader()
	if l == nil {
		return ErrNotLeader
	}
	sender := newSender(conn)
	defer sender.close()
	p := &peer{replica: replica, hear: sender.answer, cut: func() { _ = conn.Close() }}
	l.join(p)
	defer l.part(p)
	defer context.AfterFunc(l.ctx, func() { _ = conn.Close() })()
	for {
		var commands []command
		if err := receive(conn, &commands); err != nil {
			return err
		}
		if err := l.checkVersion(p, commands); err != nil {
			return err
		}
		l.enqueue(p, commands...)
	}
}

// lead is one reign of this replica: quorum.Config.Lead.
func (e *Engine) lead(reign *quorum.Reign) {
	if e.cfg.Meter != nil {
		e.cfg.Meter.Elected(reign.Why())
	}
	l, err := newLeader(&e.cfg, reign, &e.culprit)
	if err != nil {
		reign.Fail(err)
		return
	}
	own := &peer{hear: e.clients.hear}
	l.join(own)
	e.mu.Lock()
	e.leading = l
	e.mu.Unlock()
	link := &localLink{l, own}
	e.clients.connect(link, reign.Term())
	e.work.Go(l.recorder.run)
	l.run()
	e.clients.disconnect(link)
	e.mu.Lock()
	e.leading = nil
	e.mu.Unlock()
}

// localLink takes commands to the leader in this process.
type localLink struct {
	leader *leader
	own    *peer
}

func (l *localLink) command(c command) { l.leader.enqueue(l.own, c) }

// leader returns the leader in this process; nil if another replica leads.
func (e *Engine) leader() *leader {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.leading
}
