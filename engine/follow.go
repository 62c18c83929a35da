package engine

import (
	"context"
	"syscall"
	"time"

	"github.com/permitd/permitd/engine/internal/errno"
	"github.com/permitd/permitd/engine/quorum"
)

// This file has both ends of the connection between a follower and the leader.

const (
	redialMin          = 5 * time.Millisecond
	redialMax          = 100 * time.Millisecond
	suspectWithin      = time.Second   // see quorum.Replica.Suspect
	followerSilenceMax = 2 * pingEvery // then the leader hangs up, and passes over the follower's waiters
	cutOffAfter        = 3 * pingEvery
	contactEvery       = 100 * time.Millisecond
)

// follow keeps this replica connected to the leader while that is another one.
func (e *Engine) follow(ctx context.Context) {
	told := "" // the last error
	pause := redialMin
	var broke time.Time // when the last connection ended
	for ctx.Err() == nil {
		leader, changed := e.quorum.Leader()
		if leader.ID == "" || leader.Self || e.cfg.Dial == nil {
			select {
			case <-changed:
			case <-ctx.Done():
			}
			continue
		}
		answered, err := e.followOne(ctx, leader)
		if pause = min(2*pause, redialMax); answered {
			broke, pause = time.Now(), redialMin
			e.quorum.Hurry()
		} else if errno.Of(err) == syscall.ECONNREFUSED && time.Since(broke) < suspectWithin {
			broke = time.Time{}
			e.quorum.Suspect(leader)
		}
		if err != nil && ctx.Err() == nil {
			if text := err.Error(); text != told { // it is tried ten times a second
				e.cfg.Log.Warn("no connection to the leader", "leader", leader.Announce, "error", err)
				told = text
			}
			select {
			case <-changed:
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
	}
}

// followOne serves the clients of this replica over a connection to the leader, until that breaks or another one leads.
func (e *Engine) followOne(ctx context.Context, leader Leader) (answered bool, _ error) {
	dialing, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // a dial to a replica that is gone must not keep this one from the next leader
		e.awaitSuccessor(dialing, leader)
		cancel()
	}()
	conn, err := e.cfg.Dial(dialing, leader.Announce)
	if err != nil {
		return false, err
	}
	defer context.AfterFunc(dialing, func() { _ = conn.Close() })() // ends Receive
	sender := newSender(conn)
	sender.command(command{Ping: true, Version: &version{e.Format(), quorum.NewestFormat()}})
	e.clients.connect(sender, leader.Term)
	sender.command(command{Ping: true, CaughtUp: e.id})
	defer func() {
		e.clients.disconnect(sender)
		sender.close()
	}()
	for {
		var answers []answer
		if err := receive(conn, &answers); err != nil {
			if dialing.Err() != nil {
				return answered, nil
			}
			return answered, err
		}
		answered = true
		e.clustered.Store(true)
		e.clients.hear(answers)
	}
}

// awaitSuccessor returns when the nodes name another leader, or ctx ends. That they name none is not enough: a replica that has lost
// the nodes can still serve through the leader.
func (e *Engine) awaitSuccessor(ctx context.Context, leader Leader) {
	for ctx.Err() == nil {
		named, changed := e.quorum.Leader()
		if named.ID != "" && named != leader {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// Serve answers another replica over its connection as long as this one leads. It returns when the connection ends.
func (e *Engine) Serve(conn Conn, replica string) error { return e.ServeTerm(conn, replica, 0) }

// ServeTerm is Serve for a replica that was authenticated in the given term, as [Engine.Leader] reports it. It returns ErrNotLeader if a
// later term has begun, because the secret may have been replaced since. A term of 0 stands for any.
func (e *Engine) ServeTerm(conn Conn, replica string, term int64) error {
	sender := newSender(conn)
	defer sender.close()
	l := e.loadedLeader(sender)
	elected, _ := e.quorum.Leader()
	if l == nil || term != 0 && term != elected.Term {
		return ErrNotLeader
	}
	e.clustered.Store(true)
	p := &peer{replica: replica, hear: sender.answer, cut: func() { _ = conn.Close() }}
	l.join(p)
	defer l.part(p)
	defer context.AfterFunc(l.ctx, p.cut)()
	silent := time.AfterFunc(followerSilenceMax, p.cut)
	defer silent.Stop()
	for {
		var commands []command
		if err := receive(conn, &commands); err != nil {
			return err
		}
		if err := l.checkVersion(p, commands); err != nil {
			return err
		}
		silent.Reset(followerSilenceMax)
		l.enqueue(p, commands...)
	}
}

// loadedLeader is leader, but waits while this replica is elected and loads the state. Meanwhile the follower hears that it lives.
func (e *Engine) loadedLeader(follower *sender) *leader {
	for waited := redialMin; ; waited += redialMin {
		elected, _ := e.quorum.Leader()
		if l := e.leader(); l != nil || !elected.Self {
			return l
		}
		if time.Sleep(redialMin); waited%pingEvery == 0 {
			follower.answer([]answer{{}})
		}
	}
}

// CutOff reports that no leader has answered this replica for 3 s, while other replicas may have one: its clients should try them.
// It is false during an election, however long, and for a replica that has never been connected to another.
func (e *Engine) CutOff() bool { return e.cutOff.Load() }

// watchContact keeps CutOff up to date. It counts ticks, so a pause of this process is not taken for the leader's silence.
func (e *Engine) watchContact(ctx context.Context) {
	tick := time.NewTicker(contactEvery)
	defer tick.Stop()
	for silence := time.Duration(0); ; silence += contactEvery {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		if e.clients.answered.Swap(false) || !e.clustered.Load() || e.quorum.Stalled() {
			silence = 0
		}
		leader, _ := e.quorum.Leader()
		cutOff := silence >= cutOffAfter && !leader.Self
		if was := e.cutOff.Swap(cutOff); cutOff && !was {
			e.cfg.Log.Warn("this replica is cut off from the leader or the nodes; its clients should use another")
		}
	}
}
