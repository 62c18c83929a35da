package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/permitd/permitd/engine/quorum"
	"github.com/permitd/permitd/engine/semaphore"
)

// A leader writes only the newest storage format, so it must not serve while the nodes are labelled with an older one.
// A server of that older format could become the next leader, and would misread the records.
//
// Say the nodes have format 4, and this server is elected. At first it loads no state and applies no command. It
// gives the other servers serversConnectWithin to connect, and each names the newest format that it knows. If all know
// format 6, this server relabels the nodes in a second election, and serves. The followers then resend their commands,
// as after any failover. Otherwise this server fails, and leaves the nodes to the others.
//
// Safety does not depend on that wait, because the new label locks out an outdated server that has not connected. But
// relabelling cannot be undone. The wait delays renewals once, about as long as a crashed leader does. It cannot end
// when all stored followers have connected, because the formats 2 and 3 list none, and no list names the last leader.

// serversConnectWithin is how long after an election every running server has connected to the new leader.
const serversConnectWithin = 2 * time.Second

// version opens every connection to a leader. Messages are versioned by the storage format. A server that sends no
// version knows only format 2.
type version struct {
	// Format is the format of the messages that follow: the cluster's, as the server sees it.
	Format int `json:"format"`
	// Newest is the newest format that the server's release knows.
	Newest int `json:"newest"`
}

// versionOf returns the version at the start of a message, or the zero version if it has none.
func versionOf(commands []command) version {
	if len(commands) == 0 || commands[0].Version == nil {
		return version{}
	}
	return *commands[0].Version
}

// Format returns the cluster's storage format, on any server; 0 until a node has shown it. It is quorum.NewestFormat
// once a server of this release has served as the leader.
func (e *Engine) Format() int { return e.quorum.Format() }

// Failed is closed when the engine has stopped for a reason that only an operator can remove, such as damaged data.
// Ready returns that reason, and all requests end with ErrNoLeader.
func (e *Engine) Failed() <-chan struct{} { return e.quorum.Failed() }

// formatUpgrade is a leadership in an older storage format.
type formatUpgrade struct {
	ctx               context.Context // ctx ends with the leadership.
	outdatedFollowers chan struct{}   // outdatedFollowers signals that a follower cannot read the newest format.
}

// upgradeFormat ends a leadership in an older storage format. It upgrades the format, unless an outdated server
// connects first.
func (e *Engine) upgradeFormat(leadership *quorum.Leadership) {
	ctx, end := context.WithCancel(context.Background())
	defer end()
	r := &formatUpgrade{ctx: ctx, outdatedFollowers: make(chan struct{}, 1)}
	e.formatUpgrade.Store(r)
	defer e.formatUpgrade.Store(nil)
	select {
	case <-leadership.Done():
	case <-r.outdatedFollowers:
		leadership.Fail(fmt.Errorf("the nodes keep storage format %d, because another server cannot read format %d: "+
			"upgrade or stop all servers that are so old, and start this one again",
			leadership.Format(), quorum.NewestFormat()))
	case <-time.After(serversConnectWithin):
		e.cfg.Log.Info("upgrading the storage format", "from", leadership.Format(), "to", quorum.NewestFormat())
		leadership.Upgrade()
	}
}

// checkFollower signals outdatedFollowers if the first message of a follower shows that it is outdated. It drops the
// follower's commands, and returns when the connection or the leadership ends.
func (r *formatUpgrade) checkFollower(conn Conn, follower *sender) error {
	stopWatching := context.AfterFunc(r.ctx, func() { _ = conn.Close() }) // Closing conn ends Receive.
	defer stopWatching()
	for first := true; ; first = false {
		var commands []command
		if err := receive(conn, &commands); err != nil {
			return err
		}
		if first && versionOf(commands).Newest < quorum.NewestFormat() {
			select {
			case r.outdatedFollowers <- struct{}{}:
			default: // One outdated server is reason enough.
			}
		}
		follower.answer([]answer{{}}) // An empty answer shows that this server lives.
	}
}

// checkVersion refuses a message in a format that this release does not know.
func (l *leader) checkVersion(commands []command) error {
	format := versionOf(commands).Format
	if format <= quorum.NewestFormat() {
		return nil
	}
	err := fmt.Errorf("another server uses format %d, this release knows up to %d: upgrade this server",
		format, quorum.NewestFormat())
	l.cfg.Log.Error("connection refused", "error", err)
	return err
}

var errUnknownCommand = &semaphore.Error{
	Kind:   semaphore.ErrUpgradeRequired.Kind,
	Detail: "the leader does not know this command: upgrade all servers to the same release",
}
