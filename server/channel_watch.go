package server

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-json-experiment/json"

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

// item is a part of a topic, in the form of the REST API.
type item struct {
	key    string
	value  any
	steady any       // value without the fields that change as time goes by
	ends   time.Time // a time among these fields that other events can change, too; zero: none
}

func (i *item) differs(other *item) bool {
	return other == nil || i.ends.Sub(other.ends).Abs() > ageDrift || !reflect.DeepEqual(i.steady, other.steady)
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

// queuedWaiter is a waiter with the limits of the semaphore that lists it.
type queuedWaiter struct {
	waiterInfo
	limits *limits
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

// readTopic reads a topic from the REST API, so that both always agree, on every replica. Of all semaphores it reads the first page of
// those that match the patterns, or of all with nil, and cut tells that there are more.
func (s *Server) readTopic(topic string, patterns []string) (items []*item, cut bool, err error) {
	if topic != "semaphores" {
		items, err = s.readOtherTopic(topic)
		return items, false, err
	}
	reader := *watcher
	reader.Semaphores = patterns
	var found list[semaphore]
	err = s.getAs(&reader, fmt.Sprintf("/v1/semaphores?count=%d", topicItems), &found)
	for _, v := range found.Items {
		items = append(items, semaphoreItem(v, time.Now()))
	}
	return items, found.Next != nil, err
}

func (s *Server) readOtherTopic(topic string) ([]*item, error) {
	switch topic {
	case "policies":
		return readItems(s, fmt.Sprintf("/v1/policies?builtin=true&count=%d", topicItems), func(p policies.Policy, _ time.Time) *item {
			return &item{key: p.Name, value: p, steady: p}
		})
	case "events":
		return readItems(s, "/v1/events", func(e event, _ time.Time) *item { return &item{key: e.ID, value: e, steady: e.ID} })
	case "nodes":
		var n nodes
		err := s.get("/v1/nodes", &n)
		steady := n
		steady.RestingMS = min(1, n.RestingMS)
		steady.Items = slices.Clone(n.Items)
		for i := range steady.Items {
			steady.Items[i].LatencyMS = 0
		}
		return []*item{{key: "nodes", value: n, steady: steady}}, err
	}
	path := "/v1/semaphores/" + url.PathEscape(strings.TrimPrefix(topic, oneSemaphore))
	var one semaphore
	if err := s.get(path, &one); err != nil {
		return nil, err
	}
	leases, err := readItems(s, fmt.Sprintf("%s/leases?count=%d", path, topicPeople), leaseItem)
	if err != nil {
		return nil, err
	}
	waiters, err := readItems(s, fmt.Sprintf("%s/waiters?count=%d", path, topicPeople), func(w waiterInfo, _ time.Time) *item {
		steady := w
		steady.WaitedMS = 0
		steady.deprecatedWaiter = deprecatedWaiter{}
		return &item{key: w.ID, value: queuedWaiter{w, &one.Definition.limits}, steady: steady}
	})
	return slices.Concat([]*item{semaphoreItem(one, time.Now())}, leases, waiters), err
}

func semaphoreItem(v semaphore, now time.Time) *item {
	steady := v
	steady.Status.OldestWaitMS = 0
	steady.Status.NextEndMS = 0
	steady.Status.RestingMS = min(1, v.Status.RestingMS)
	steady.Status.BackoffMS = (v.Status.BackoffMS + 999) / 1000
	if o := v.Status.Observed; o != nil {
		steady.Status.Observed = &observation{Requests: o.Requests}
	}
	steady.Status.deprecatedStatus = deprecatedStatus{}
	i := &item{key: v.Name, value: v, steady: steady}
	if v.Status.NextEndMS > 0 {
		i.ends = now.Add(time.Duration(v.Status.NextEndMS) * time.Millisecond)
	}
	return i
}

func leaseItem(l leaseInfo, now time.Time) *item {
	i := &item{key: l.ID, value: l}
	if l.EndsInMS != nil {
		i.ends = now.Add(time.Duration(*l.EndsInMS) * time.Millisecond)
	}
	l.AgeMS = 0
	l.EndsInMS = nil
	l.GrantedAt = time.Time{}
	l.deprecatedLeaseInfo = deprecatedLeaseInfo{}
	i.steady = l
	return i
}

func readItems[T any](s *Server, path string, of func(T, time.Time) *item) ([]*item, error) {
	var found list[T]
	if err := s.get(path, &found); err != nil {
		return nil, err
	}
	items := make([]*item, len(found.Items))
	now := time.Now()
	for i, v := range found.Items {
		items[i] = of(v, now)
	}
	return items, nil
}

// watcher is the principal that reads topics. tell checks what each client may see.
var watcher = &principal{Name: "watch", Scopes: []string{auth.ScopeRead, auth.ScopeOperate}}

var errNotThere = errors.New("it does not exist any more")

// get makes a request to this server, which passes it on to the leader if that is another one.
func (s *Server) get(path string, into any) error { return s.getAs(watcher, path, into) }

func (s *Server) getAs(who *principal, path string, into any) error {
	r, err := http.NewRequestWithContext(as(s.ctx, who), http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	b := &buffered{header: http.Header{}}
	s.echo.ServeHTTP(&answer{ResponseWriter: b, status: http.StatusOK}, r)
	if b.status == http.StatusNotFound {
		return errNotThere
	}
	if b.status != http.StatusOK {
		return fmt.Errorf("GET %s: %d %s", path, b.status, b.body.Bytes())
	}
	return json.Unmarshal(b.body.Bytes(), into)
}

// buffered is an answer in memory.
type buffered struct {
	header http.Header
	status int
	body   bytes.Buffer
}

func (b *buffered) Header() http.Header         { return b.header }
func (b *buffered) WriteHeader(status int)      { b.status = status }
func (b *buffered) Write(p []byte) (int, error) { return b.body.Write(p) }
