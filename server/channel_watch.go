package server

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/auth"
)

// This file lets a lease channel watch a topic, such as one semaphore, as the console does to stay up to date.
//
// A busy semaphore changes thousands of times a second, and watching must not slow it down. So a topic is polled, once
// for all who watch it. Say ten consoles watch "semaphore:db". One poller reads db four times a second
// (channel_watch_topics.go). Each console first gets all items that its token may see, and from then on only those that
// have changed or gone.

const (
	// watchesMax is how many topics a connection may watch.
	watchesMax = 100
	// topicEvery is the shortest time from one poll of a topic to the next.
	topicEvery = 250 * time.Millisecond
	// topicPauseFactor makes the pause after a poll at least this many times as long as the poll took.
	topicPauseFactor = 9
	// topicItems is the most semaphores or policies that a topic shows.
	topicItems = 1000
	// topicRequestsMax is the most leases, and the most waiters, that a topic shows.
	topicRequestsMax = 100
	// endTolerance is how far a lease's end may shift between two polls without counting as a change.
	endTolerance = time.Second
)

// topics are what lease channels watch. Each topic has one poller, as long as somebody watches it.
type topics struct {
	mu   sync.Mutex
	open map[string]map[*watch]struct{}
}

// watch is a topic as one channel watches it.
type watch struct {
	channel *channel
	ref     string
	topic   string
	// needs has name patterns, or nil for all semaphores. The watch ends if the token may no longer read all of them.
	needs []string
	// sent is what the client knows, by key, or nil before the first message. Only the topic's poller uses it.
	sent map[string]*topicItem
	// seq is the sequence number of the last message.
	seq int64
}

// A topic is one of listTopics, or semaphoreTopicPrefix and a name.
const semaphoreTopicPrefix = "semaphore:"

var listTopics = []string{"semaphores", "nodes", "policies", "events"}

// watch begins to watch a topic. If the connection watches it already, the client gets the whole state again.
func (c *channel) watch(m *watchMessage) error {
	who, err := c.authorize(auth.ScopeRead)
	if err != nil {
		return err
	}
	needs := who.Semaphores
	name, isSemaphore := strings.CutPrefix(m.Topic, semaphoreTopicPrefix)
	if isSemaphore {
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
	replaced := c.watches[m.Topic]
	if replaced == nil && len(c.watches) >= watchesMax {
		return newProblem(kindTooManyRequests,
			"a connection may watch %d topics; unwatch some, or open another connection", watchesMax)
	}
	if c.watches == nil {
		c.watches = map[string]*watch{}
	}
	c.watches[m.Topic] = w
	c.server.topics.join(c.server, w, replaced)
	return nil
}

// unwatch ends the watch of a topic.
func (c *channel) unwatch(m *watchMessage) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.server.topics.leave(c.watches[m.Topic])
	delete(c.watches, m.Topic)
	c.sendLocked(unwatchedMessage{Type: typeUnwatched, Ref: m.Ref, Topic: m.Topic})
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

// join adds the watch w, and removes replaced unless that is nil. It starts the topic's poller if none runs.
func (ts *topics) join(s *Server, w, replaced *watch) {
	ts.leave(replaced)
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.open == nil {
		ts.open = map[string]map[*watch]struct{}{}
	}
	if ts.open[w.topic] == nil {
		ts.open[w.topic] = map[*watch]struct{}{}
		s.channels.work.Go(func() { s.pollTopic(w.topic) })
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

// watchesOf returns the watches of a topic. If there are none, it removes the topic and returns nil, and the poller
// must end.
func (ts *topics) watchesOf(topic string) []*watch {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	watches := ts.open[topic]
	if len(watches) == 0 {
		delete(ts.open, topic)
		return nil
	}
	return slices.Collect(maps.Keys(watches))
}

// pollTopic reads a topic repeatedly and reports changes to those who watch it, until nobody does.
func (s *Server) pollTopic(topic string) {
	for {
		watches := s.topics.watchesOf(topic)
		if watches == nil {
			return
		}
		start := time.Now()
		err := s.updateWatches(topic, watches)
		took := time.Since(start)
		if err != nil {
			took = 0 // The time went into waiting for a leader, and not into work.
		}
		select {
		case <-time.After(max(topicEvery-took, took*topicPauseFactor)):
		case <-s.draining:
			return
		}
	}
}

// updateWatches reads a topic once, and sends the changes to all its watches.
//
// One read is not enough if the list of semaphores is truncated. Say there are 5,000, and a token may see only "ci/*".
// The first 1,000 may have no such name. So the list is then read again for each distinct set of the tokens' patterns.
func (s *Server) updateWatches(topic string, watches []*watch) error {
	all, truncated, err := s.readTopic(topic, nil)
	if err != nil && !errors.Is(err, errNotFound) {
		return err
	}
	byPatterns := map[string][]*topicItem{"": all}
	for _, w := range watches {
		if !w.allowed() {
			continue
		}
		var patterns []string
		if truncated {
			patterns = w.channel.who.Load().Semaphores
		}
		key := strings.Join(patterns, "\n")
		if _, read := byPatterns[key]; !read {
			byPatterns[key], _, err = s.readTopic(topic, patterns)
			if err != nil {
				return err
			}
		}
		w.sendChanges(byPatterns[key])
	}
	return nil
}

// sendChanges sends what has changed since the last message to this watch.
func (w *watch) sendChanges(items []*topicItem) {
	c := w.channel
	who := c.who.Load()
	c.mu.Lock()
	defer c.mu.Unlock()
	clientIsBehind := len(c.queue) > 0 // Such a client gets all changes later, in one message.
	watchEnded := c.watches[w.topic] != w
	if clientIsBehind || watchEnded || who.May(auth.ScopeRead) != nil {
		return
	}
	m := stateMessage{Type: typeState, Ref: w.ref, Topic: w.topic, Full: w.sent == nil}
	current := make(map[string]*topicItem, len(items))
	changed := m.Full
	for _, i := range items {
		if i.differs(w.sent[i.key]) {
			visible := m.add(i.value, who)
			if !visible {
				continue
			}
			changed = true
		}
		current[i.key] = i
	}
	for key := range w.sent {
		if current[key] == nil && w.topic != "events" {
			m.Gone = append(m.Gone, key)
			changed = true
		}
	}
	w.sent = current
	if changed {
		c.sendLocked(m.withDeprecated(w))
	}
}

// add adds an item to the message if the token may see it, and reports whether it did.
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
