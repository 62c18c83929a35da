package channel

import (
	"errors"

	"github.com/permitd/permitd/engine"
	"github.com/permitd/permitd/server/internal/auth"
)

// A token is checked when a connection opens, but it can later expire, be revoked, or be narrowed to fewer rights. This
// file then ends what the token no longer allows: the whole connection, or single requests on it.

// authorize returns who the client is, or an error unless its token still has the scope.
func (c *channel) authorize(scope string) (*auth.Principal, error) {
	who, err := c.hub.auth.CheckExpiryAndRevocation(c.who.Load())
	if err != nil {
		return nil, err
	}
	return who, who.May(scope)
}

// reauthenticate closes the channel if its token was revoked. If the token was narrowed, it refuses the waiting
// requests that are no longer allowed. Leases and attaches stay, because their lease string alone authorises them.
func (c *channel) reauthenticate() {
	who, err := c.hub.auth.CheckRevocation(c.who.Load())
	if err != nil {
		c.close(closeUnauthenticated(err))
		return
	}
	previous := c.who.Swap(who)
	if previous == who { // The token has not changed.
		return
	}
	c.serving.Lock()
	defer c.serving.Unlock()
	refused := map[*channelRequest]error{}
	c.mu.Lock()
	for _, r := range c.requests {
		if r.granted() || r.isAttach() {
			continue
		}
		if err := who.MayAcquire(r.wants); err != nil {
			refused[r] = err
			c.forget(r)
		}
	}
	c.mu.Unlock()
	for r, err := range refused {
		r.inEngine.Withdraw()
		c.send(c.hub.presenter.RefusalOf(r.ref, err))
	}
}

// closeUnauthenticated returns the reason to close a connection whose token was refused with err.
func closeUnauthenticated(err error) closeReason {
	const textBytesMax = 123 // A close frame has no room for more.
	text := "the token is missing, invalid or expired"
	if e, ok := errors.AsType[*engine.Error](err); ok && len(e.Detail) <= textBytesMax {
		text = e.Detail
	}
	return closeReason{4401, text}
}
