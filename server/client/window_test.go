package client

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"testing"
	"time"
)

// These tests play the server with the script of clock_test.go.

type sentMessage struct{ Type, Ref, Wait string }

// takeSent returns the messages that the channel has queued since the last call.
func (s *script) takeSent() (sent []sentMessage) {
	for _, text := range s.ch.conn.queue {
		var m sentMessage
		if err := json.Unmarshal(text, &m); err != nil {
			s.t.Fatal(err)
		}
		sent = append(sent, m)
	}
	s.ch.conn.queue = nil
	return sent
}

func (s *script) acquireMany(count int) {
	for range count {
		s.acquire()
	}
}

// newWindowScript returns a script whose client knows the leader's clock, which equals its own.
func newWindowScript(t *testing.T) *script {
	s := newScript(t)
	s.ping(0, s.now)
	s.takeSent()
	return s
}

func TestANewConnectionKeepsTheSizeAndTheSpikeButNoExcuse(t *testing.T) {
	t.Parallel()
	w := window{size: 24, spikeEnd: time.Hour, sent: 9, excusedDelay: time.Second, futileMarkers: 2, overrun: true}

	w.reset()

	want := window{size: 24, spikeEnd: time.Hour, sent: 9, read: 9, fastestPing: never}
	if !reflect.DeepEqual(w, want) {
		t.Errorf("got %+v, want %+v", w, want)
	}
}

// A server without a leader answers markers, and only an ordinary ping makes the client leave it.
func TestMarkersDoNotPutOffThePingOfASilentServer(t *testing.T) {
	t.Parallel()
	s := newWindowScript(t)
	for range probeAfter / tickEvery {
		s.acquireMany(16)
		s.receive(`{"type":"pong","ref":"marker"}`)
		s.now += tickEvery
		s.ch.checkConnection(s.now)
	}

	if sent := s.takeSent(); !slices.Contains(sent, sentMessage{Type: typePing, Ref: "ping"}) {
		t.Errorf("got %v, want an ordinary ping", sent)
	}
}

// The model is a server that reads its connection in order, at random speeds, and answers late, repeatedly or never.
// Connections break, and callers leave. Whatever happens:
//
//   - first attempts arrive in the order of their calls, and none arrives after its caller has left
//   - no first attempt is sent while as many requests as the window's size are unread
//   - a cancel is sent only for a request that was sent
//   - every caller that stays has its request read in the end
func TestTheWindowKeepsOrderAndLosesNoCall(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			m := &readerModel{script: newWindowScript(t), read: map[string]bool{}, sent: map[string]bool{}}
			random := rand.New(rand.NewPCG(seed, 0))
			for range 300 {
				m.step(random)
				m.checkSent()
			}
			for len(m.unread) > 0 {
				m.readNext(false)
				m.checkSent()
			}
			for _, l := range m.calls {
				if !l.withdrawn() && !m.read[l.ref] {
					t.Fatalf("the request %s was never read", l.ref)
				}
			}
		})
	}
}

type readerModel struct {
	*script
	calls []*Lease
	// unread has the messages in the connection.
	unread     []sentMessage
	sent, read map[string]bool
	lastFirst  int
}

func (m *readerModel) step(random *rand.Rand) {
	switch n := random.IntN(100); {
	case n < 30:
		for range random.IntN(20) {
			m.calls = append(m.calls, m.acquire())
		}
	case n < 50:
		m.now += time.Duration(random.IntN(400)) * time.Millisecond
	case n < 60 && len(m.calls) > 0:
		m.ch.cancelOrRelease(m.calls[random.IntN(len(m.calls))])
	case n < 70 && len(m.calls) > 0:
		if ref := m.calls[random.IntN(len(m.calls))].ref; m.read[ref] {
			m.receive(`{"type":"waiting","ref":%q}`, ref)
		}
	case n < 72:
		m.breakConnection()
	default:
		for range min(len(m.unread), random.IntN(12)) {
			m.readNext(random.IntN(2) == 0)
			m.checkSent()
		}
	}
}

func (m *readerModel) readNext(answers bool) {
	next := m.unread[0]
	m.unread = m.unread[1:]
	m.read[next.Ref] = true
	if next.Type == typePing {
		m.receive(`{"type":"pong","ref":%q,"clock_ms":%d}`, next.Ref, m.now.Milliseconds())
	} else if next.Type == typeAcquire && answers {
		m.receive(`{"type":"waiting","ref":%q}`, next.Ref)
	}
}

func (m *readerModel) breakConnection() {
	m.ch.window.reset()
	m.reconnect()
	m.unread = nil
	clear(m.read)
	m.ch.pingSentAt = 0
	m.ch.ping()
	for _, l := range m.calls {
		if l.state != stateDone {
			m.ch.resume(l, m.now)
		}
	}
}

func (m *readerModel) checkSent() {
	for _, next := range m.takeSent() {
		number, _ := strconv.Atoi(next.Ref) // The ref of a cancel is the negative ref of its request.
		switch {
		case next.Type == typeCancel && !m.sent[strconv.Itoa(-number)]:
			m.t.Fatalf("got the cancel %s, want none for a request that was never sent", next.Ref)
		case next.Type == typeAcquire && !m.sent[next.Ref]:
			m.checkFirstAttempt(number)
			m.sent[next.Ref] = true
		}
		if next.Ref == markerRef {
			m.ch.conn.markerWrittenAt.Store(int64(m.now))
		}
		m.unread = append(m.unread, next)
	}
}

func (m *readerModel) checkFirstAttempt(number int) {
	unread := 0
	for _, earlier := range m.unread {
		if earlier.Type == typeAcquire {
			unread++
		}
	}
	left := m.calls[number-1].withdrawn()
	if number < m.lastFirst || left || unread >= m.ch.window.size {
		m.t.Fatalf("got the request %d after %d (caller left: %v) with %d unread, want order, a caller, and under %d",
			number, m.lastFirst, left, unread, m.ch.window.size)
	}
	m.lastFirst = number
}
