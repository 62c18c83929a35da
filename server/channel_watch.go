package server

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/auth"
)

// Limits of watching.
const (
	watchesMax  = 100                    // of a connection
	topicEvery  = 250 * time.Millisecond // at most four messages a second
	topicShare  = 9                      // after each reading, the pause is at least this many times as long
	topicItems  = 1000                   // semaphores or policies of a topic
	topicPeople = 100                    // leases and waiters of a topic
	ageDrift    = time.Second            // a smaller difference of a time in the future is no change
)

// topics are what lease channels watch. Each topic has one reader, as long as somebody watches it.
type topics struct {
	mu   sync.Mutex
	open map[string]map[*watch]struct{}
}

// watch is a topic as one channel watches it.
type watch struct {
	channel *channel
	ref     string
	topic   string
	// needs has the patterns for which the token must stay valid. If it is nil, the token must cover all semaphores.
	needs []string
	// told is what the client knows, by key, or nil before the first message. Only the topic's reader uses it.
	told map[string]*item
	// seq is the sequence number of the last message.
	seq int64
}

// A topic is one of listTopics, or oneSemaphore and a name.
const oneSemaphore = "semaphore:"

var listTopics = []string{"semaphores", "nodes", "policies", "events"}

// watch starts to watch a topic.
func (c *channel) watch(m *watchMessage) error {
	who, err := c.server.auth.Again(c.who.Load())
	if err == nil {
		err = who.May(auth.ScopeRead)
	}
	if err != nil {
		return err
	}
	needs := who.Semaphores
	name, one := strings.CutPrefix(m.Topic, oneSemaphore)
	if one {
		needs = []string{name}
		if err := who.MayUse(name); err != nil {
			return err
		}
	} else if !slices.Contains(listTopics, m.Topic) {
		return badRequest("topic", "topic must be semaphores, semaphore:NAME, nodes, policies or events")
	}
	w := &watch{channel: c, ref: m.Ref, topic: m.Topic, needs: needs}
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.watches[m.Topic]
	if before == nil && len(c.watches) >= watchesMax {
		return newProblem(kindTooManyRequests, "a connection may watch %d topics; unwatch some, or open another connection", watchesMax)
	}
	if c.watches == nil {
		c.watches = map[string]*watch{}
	}
	c.watches[m.Topic] = w
	c.server.topics.join(c.server, w, before)
	return nil
}

// unwatch stops to watch a topic.
func (c *channel) unwatch(m *watchMessage) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.server.topics.leave(c.watches[m.Topic])
	delete(c.watches, m.Topic)
	c.sendLocked(unwatchedMessage{"unwatched", m.Ref, m.Topic})
	return nil
}

func (c *channel) unwatchAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, w := range c.watches {
		c.server.topics.leave(w)
	}
	c.watches = nil
}

// join adds a watch in the place of another, and starts the reader of a topic that nobody watched.
func (ts *topics) join(s *Server, w, before *watch) {
	ts.leave(before)
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.open == nil {
		ts.open = map[string]map[*watch]struct{}{}
	}
	if ts.open[w.topic] == nil {
		ts.open[w.topic] = map[*watch]struct{}{}
		s.channels.work.Go(func() { s.follow(w.topic) })
	}
	ts.open[w.topic][w] = struct{}{}
}

func (ts *topics) leave(w *watch) {
	if w == nil {
		return
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	delete(ts.open[w.topic], w)
}

// watching returns who watches a topic. When it is nobody, the topic's reader ends.
func (ts *topics) watching(topic string) []*watch {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	watches := ts.open[topic]
	if len(watches) == 0 {
		delete(ts.open, topic)
		return nil
	}
	list := make([]*watch, 0, len(watches))
	for w := range watches {
		list = append(list, w)
	}
	return list
}

// follow reads a topic repeatedly and reports changes to those who watch it, until nobody does.
func (s *Server) follow(topic string) {
	for {
		watches := s.topics.watching(topic)
		if watches == nil {
			return
		}
		begun := time.Now()
		err := s.tellWatches(topic, watches)
		took := time.Since(begun)
		if err != nil {
			took = 0 // it only waited, for a leader that has vanished
		}
		select {
		case <-time.After(max(topicEvery-took, took*topicShare)):
		case <-s.draining:
			return
		}
	}
}

// tellWatches reads a topic once for all its watches. If there are more semaphores than the topic holds, those of others might crowd out
// the ones that a token is for, so it reads these again for each set of patterns.
func (s *Server) tellWatches(topic string, watches []*watch) error {
	all, cut, err := s.readTopic(topic, nil)
	if err != nil && !errors.Is(err, errNotThere) {
		return err
	}
	byPatterns := map[string][]*item{"": all}
	for _, w := range watches {
		if !w.allowed() {
			continue
		}
		var patterns []string
		if cut {
			patterns = w.channel.who.Load().Semaphores
		}
		key := strings.Join(patterns, "\n")
		if _, read := byPatterns[key]; !read {
			if byPatterns[key], _, err = s.readTopic(topic, patterns); err != nil {
				return err
			}
		}
		w.tell(byPatterns[key])
	}
	return nil
}

// tell sends what has changed since the last message to this watch.
func (w *watch) tell(items []*item) {
	c := w.channel
	who := c.who.Load()
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.queue) > 0 || c.watches[w.topic] != w || who.May(auth.ScopeRead) != nil {
		return // a client that reads slowly gets all changes later in one message
	}
	m := stateMessage{Type: "state", Ref: w.ref, Topic: w.topic, Full: w.told == nil}
	now := make(map[string]*item, len(items))
	changed := m.Full
	for _, i := range items {
		if i.differs(w.told[i.key]) {
			if !m.add(i.value, who) {
				continue
			}
			changed = true
		}
		now[i.key] = i
	}
	for key := range w.told {
		if now[key] == nil && w.topic != "events" {
			m.Gone = append(m.Gone, key)
			changed = true
		}
	}
	w.told = now
	if changed {
		c.sendLocked(m.withDeprecated(w))
	}
}

// add adds an item to the message, and reports whether the token may see it.
func (m *stateMessage) add(value any, who *principal) bool {
	switch v := value.(type) {
	case semaphore:
		if !who.Sees(v.Name) {
			return false
		}
		m.Semaphores = append(m.Semaphores, visibleSemaphore(v, who))
	case leaseInfo:
		m.Leases = append(m.Leases, visibleLease(v, who))
	case queuedWaiter:
		m.Waiters = append(m.Waiters, visibleWaiter(v.waiterInfo, v.limits, who))
	case policies.Policy:
		m.Policies = append(m.Policies, visiblePolicy(v, who))
	case nodes:
		m.Nodes = &v
	case event:
		if !v.visibleTo(who) {
			return false
		}
		m.Events = append(m.Events, v)
	}
	return true
}
