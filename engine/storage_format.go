package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/permitd/permitd/engine/internal/storage"
	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// Servers of different releases share the stored state during an upgrade. This file checks that they know its format,
// and switches to the newest format once all do.

// These are the first storage formats with a feature that the engine's caller provides. Compare them with
// [Engine.Format].
const (
	// FormatHistory is the first format that stores the lease history and the audit log.
	FormatHistory = storage.FormatHistory
	// FormatKeyring is the first format in which the signing secret can be replaced.
	FormatKeyring = storage.FormatKeyring
	// FormatRealms is the first format in which signed tokens have realms.
	FormatRealms = storage.FormatRealms
	// FormatLenientConfig is the first format in which the configuration of a built-in policy may use shorthands, such
	// as names of days.
	FormatLenientConfig = storage.FormatLenientConfig
)

// peersConnectWithin is how long after an election every running server has connected to the new leader.
const peersConnectWithin = 2 * time.Second

// version opens every connection to a leader. Messages are versioned by the storage format. A server that sends no
// version is taken to know format 2.
type version struct {
	// Format is the format of the messages that follow: the cluster's, as the server sees it.
	Format int `json:"format"`
	// Newest is the newest format that the server's release knows.
	Newest int `json:"newest"`
}

// Format returns the cluster's storage format, on any server; 0 until a node has shown it. A cluster stays below
// quorum.NewestFormat until FinishUpgrade.
func (e *Engine) Format() int { return e.quorum.Format() }

// Failed is closed when the engine has stopped for a reason that only an operator can remove, such as damaged data.
// Ready returns that reason, and all requests end with ErrNoLeader.
func (e *Engine) Failed() <-chan struct{} { return e.quorum.Failed() }

// FinishUpgrade switches the cluster to the newest storage format, after which older releases cannot use it. It returns
// once a leader serves in that format. It fails with ErrNotLeader on other servers, and with an *Error of the kind
// upgrade_required while a server of an older release is connected.
func (e *Engine) FinishUpgrade(ctx context.Context) error {
	l := leaderOf(e)
	if l == nil {
		return ErrNotLeader
	}
	if l.reign.Format() == quorum.NewestFormat() {
		return nil
	}
	select {
	case <-time.After(peersConnectWithin - time.Since(l.began)):
	case <-ctx.Done():
		return ctx.Err()
	}
	if n := l.outdatedPeers(); n > 0 {
		return &Error{
			Kind:   semaphore.ErrUpgradeRequired.Kind,
			Detail: fmt.Sprintf("an older release still runs on %d of the servers: upgrade or stop them first", n),
		}
	}
	l.windDown()
	l.reign.Upgrade()
	if e.Format() != quorum.NewestFormat() {
		return ErrNotLeader
	}
	select {
	case <-l.retired:
		return e.Ready(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// outdatedPeers counts the connected followers whose release does not know the newest format.
func (l *leader) outdatedPeers() (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p := range l.peers {
		if p.serverID != "" && p.newestFormat < quorum.NewestFormat() {
			n++
		}
	}
	return n
}

// checkVersion notes the version at the start of a peer's message, and refuses a format that this release does not
// know.
func (l *leader) checkVersion(p *peer, commands []command) error {
	if len(commands) == 0 || commands[0].Version == nil {
		return nil
	}
	v := commands[0].Version
	if v.Format > quorum.NewestFormat() {
		err := fmt.Errorf("another server uses format %d, this release knows up to %d: upgrade this server",
			v.Format, quorum.NewestFormat())
		l.cfg.Log.Error("connection refused", "error", err)
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	p.newestFormat = v.Newest
	return nil
}

var errUnknownCommand = &semaphore.Error{
	Kind:   semaphore.ErrUpgradeRequired.Kind,
	Detail: "the leader does not know this command: upgrade all servers to the same release",
}
