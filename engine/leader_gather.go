package engine

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/permitd/permitd/engine/quorum"
)

// The nodes store no queue, so a new leader begins without waiters and the servers resend them. If it granted at once,
// the server that reconnects first would win, whoever had waited longest. So a leadership begins with a short
// gathering, in which semaphores that had waiters grant nothing.
//
// Say the last leader had the followers b and c, and b now leads. b reads from followersKey that c is to be expected. c
// connects, resends its commands, and sends CaughtUp. Then b serves all waiters in their old order. If c does not come
// within serversConnectWithin, b goes on without it.

// followersKey lists the servers that are connected to the leader, so that the next one knows whose waiters to expect.
const followersKey = quorum.KeyFollowers

// A new leader waits at least this long for the clients of the last one to reconnect.
const (
	// reconnectElsewhere applies if there were followers. Clients could move to those during the election.
	reconnectElsewhere = 50 * time.Millisecond
	// reconnectHere applies if there was no other server, so that clients are pausing between retries.
	reconnectHere = 150 * time.Millisecond
)

// gathering is the start of a leadership, in which the waiters of the last leader come in. See semaphore.State.Gather.
type gathering struct {
	active      bool
	began       time.Duration
	minDuration time.Duration
	expected    []string          // expected has the last leader's followers that have not resent their commands yet.
	tries       []*pendingAcquire // tries has the acquires without a wait, which are held back until the end.
}

// beginGathering is called with the state of the last leader in l.values. self is the ID of this server.
func (l *leader) beginGathering(self string) {
	followers := strings.Fields(l.values[followersKey])
	l.gathering = gathering{active: true, began: l.leadership.Clock(), minDuration: reconnectElsewhere}
	if len(followers) == 0 {
		l.gathering.minDuration = reconnectHere
	}
	l.gathering.expected = slices.DeleteFunc(followers, func(id string) bool { return id == self })
	l.state.Gather(true)
}

// end returns when the gathering is over unless another follower comes, or Never if it is already over.
func (g *gathering) end() time.Duration {
	switch {
	case !g.active:
		return Never
	case len(g.expected) > 0:
		return g.began + serversConnectWithin
	}
	return g.began + g.minDuration
}

// endGathering serves the waiters, and then the acquires without a wait.
func (l *leader) endGathering(now time.Duration) {
	tries := l.gathering.tries
	l.gathering = gathering{}
	l.writeFollowers()
	l.state.Gather(false)
	for _, r := range tries {
		if l.requests[r.request.ID] == r { // Otherwise it was cancelled or resent.
			l.acquire(now, r)
		}
	}
}

// markCaughtUp notes that a follower has resent all commands that the last leader left unanswered.
func (l *leader) markCaughtUp(s *connectedServer, id string) {
	l.followers[s] = id
	l.gathering.expected = slices.DeleteFunc(l.gathering.expected, func(other string) bool { return other == id })
	l.writeFollowers()
}

func (l *leader) writeFollowers() {
	ids := append(slices.Collect(maps.Values(l.followers)), l.gathering.expected...)
	l.entries = append(l.entries, Entry{Key: followersKey, Value: strings.Join(ids, " ")})
}
