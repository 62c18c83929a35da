package channel

import (
	"slices"

	"github.com/permitd/permitd/server/internal/api"
	"github.com/permitd/permitd/server/internal/auth"
	"github.com/permitd/permitd/server/internal/watch"
)

// This file has a connection's side of its watches. Package watch polls their topics, and reaches the connection
// through the exported methods here.

// watchesMax is how many topics a connection may watch.
const watchesMax = 100

// watch begins to watch a topic. If the connection watches it already, the client gets the whole state again.
func (c *channel) watch(m *api.WatchMessage) error {
	who, err := c.authorize(auth.ScopeRead)
	if err != nil {
		return err
	}
	w, err := c.hub.topics.NewWatch(c, who, m)
	if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	replaced := c.watches[m.Topic]
	if replaced == nil && len(c.watches) >= watchesMax {
		return api.NewProblem(api.KindTooManyRequests,
			"a connection may watch %d topics; unwatch some, or open another connection", watchesMax)
	}
	if c.watches == nil {
		c.watches = map[string]*watch.Watch{}
	}
	c.watches[m.Topic] = w
	c.hub.topics.Join(w, replaced)
	return nil
}

// unwatch ends the watch of a topic.
func (c *channel) unwatch(m *api.WatchMessage) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hub.topics.Leave(c.watches[m.Topic])
	delete(c.watches, m.Topic)
	c.sendLocked(api.UnwatchedMessage{Type: api.TypeUnwatched, Ref: m.Ref, Topic: m.Topic})
	return nil
}

func (c *channel) unwatchAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range c.watches {
		c.hub.topics.Leave(w)
	}
	c.watches = nil
}

// Who and the methods below implement watch.Conn.
func (c *channel) Who() *auth.Principal { return c.who.Load() }

func (c *channel) IsBehind(topic string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.queue) >= watchesMax || slices.ContainsFunc(c.queue, func(m any) bool {
		state, ok := m.(api.StateMessage)
		return ok && state.Topic == topic
	})
}

func (c *channel) Deliver(w *watch.Watch, m api.StateMessage) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watches[w.Topic()] == w {
		c.sendLocked(m)
	}
}

func (c *channel) Refuse(w *watch.Watch, err error) {
	refusal := c.hub.presenter.RefusalOf(w.Ref(), err)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.watches[w.Topic()] == w {
		c.hub.topics.Leave(w)
		delete(c.watches, w.Topic())
		c.sendLocked(refusal)
	}
}
