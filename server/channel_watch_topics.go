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
	"time"

	"github.com/go-json-experiment/json"

	"github.com/permitd/permitd/policies"
	"github.com/permitd/permitd/server/internal/auth"
)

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

// queuedWaiter is a waiter with the limits of the semaphore that lists it.
type queuedWaiter struct {
	waiterInfo
	limits *limits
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

func (b *buffered) Header() http.Header { return b.header }

func (b *buffered) WriteHeader(status int) { b.status = status }

func (b *buffered) Write(p []byte) (int, error) { return b.body.Write(p) }
