package client

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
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

// expectCounts checks how many acquires and markers were sent since the last check.
func (s *script) expectCounts(when string, acquires, markers int) {
	s.t.Helper()
	got := map[string]int{typeAcquire: 0, typePing: 0}
	for _, m := range s.takeSent() {
		got[m.Type]++
	}
	if diff := cmp.Diff(map[string]int{typeAcquire: acquires, typePing: markers}, got); diff != "" {
		s.t.Fatalf("the messages %s (-want +got):\n%s", when, diff)
	}
}

func (s *script) acquireMany(count int) {
	for range count {
		s.acquire()
	}
}

func (s *script) answerMarkerAfter(d time.Duration) {
	s.now += d
	s.receive(`{"type":"pong","ref":"marker"}`)
}

// newWindowScript returns a script whose server is roundTrip away.
func newWindowScript(t *testing.T, roundTrip time.Duration) *script {
	s := newScript(t)
	s.ping(roundTrip, time.Minute)
	s.takeSent()
	return s
}

func TestTheWindowFollowsTheDelayOfItsMarkers(t *testing.T) {
	t.Parallel()
	const away = 400 * time.Millisecond
	const timely, late = away + 100*time.Millisecond, away + 101*time.Millisecond
	s := newWindowScript(t, away)

	s.acquireMany(8000)
	s.expectCounts("of the burst", 2048, 1)
	s.answerMarkerAfter(late)
	s.expectCounts("while the first marker has freed only 16 of 1,024 places", 0, 1)
	s.answerMarkerAfter(timely)
	s.expectCounts("after a timely marker", 1536, 1)
	for _, size := range []int{768, 384, 192, 96, 48, 24, 16, 16} {
		s.answerMarkerAfter(late)
		s.expectCounts("after a late marker", size, 1)
	}
	s.ch.cancelOrRelease(s.ch.window.unsent[0])
	for _, size := range []int{16, 8, 4, 4} {
		s.answerMarkerAfter(late)
		s.expectCounts("after a late marker, once a caller has left", size, 1)
	}
	s.answerMarkerAfter(timely)
	s.expectCounts("after the next timely marker", 6, 1)
}

// A modest client sees late markers at a server that others flood.
func TestALateMarkerShrinksNoWindowThatHoldsNothingBack(t *testing.T) {
	t.Parallel()
	s := newWindowScript(t, 0)
	s.acquireMany(16)
	s.now += 300 * time.Millisecond
	s.acquireMany(100)
	s.answerMarkerAfter(time.Second)

	s.acquireMany(1000)

	s.expectCounts("in all", 1116, 2)
}

func TestTheWindowOpensAgainAfterASpike(t *testing.T) {
	t.Parallel()
	s := newWindowScript(t, 0)
	s.acquireMany(16)
	s.now += 301 * time.Millisecond
	s.acquireMany(16)
	s.expectCounts("while the marker is overdue", 16, 1)
	s.answerMarkerAfter(0)
	s.expectCounts("after that marker", 16, 1)
	s.answerMarkerAfter(0)

	s.acquireMany(1000)

	s.expectCounts("of the next burst", 1000, 0)
}

func TestAnyAnswerFreesTheRoomOfItsRequestAndOfEarlierOnes(t *testing.T) {
	t.Parallel()
	s := newWindowScript(t, 0)
	s.acquireMany(2100)
	s.takeSent()

	s.receive(`{"type":"waiting","ref":"3"}`)
	s.expectCounts("after the third request is queued", 3, 0)
	s.receive(`{"type":"refused","ref":"5","status":423,"kind":"no_permit"}`)
	s.expectCounts("after the fifth request is refused", 2, 0)
	s.receive(`{"type":"waiting","ref":"3"}`)
	s.expectCounts("after a repeated answer", 0, 0)
}

// A server without a leader answers markers, and only an ordinary ping makes the client leave it.
func TestMarkersDoNotPutOffThePingOfASilentServer(t *testing.T) {
	t.Parallel()
	s := newWindowScript(t, 0)
	for range probeAfter / tickEvery {
		s.acquireMany(16)
		s.answerMarkerAfter(0)
		s.now += tickEvery
		s.ch.checkConnection(s.now)
	}

	if sent := s.takeSent(); !slices.Contains(sent, sentMessage{Type: typePing, Ref: "ping"}) {
		t.Errorf("got %v, want an ordinary ping", sent)
	}
}

func TestAHeldRequestSetsMoreTimeAsideForItsGrant(t *testing.T) {
	t.Parallel()
	for patience, want := range map[time.Duration]string{2 * time.Second: "1.5s", time.Minute: "59s"} {
		s := newWindowScript(t, 0)
		s.acquireMany(2048)
		s.acquire().patience = patience
		s.takeSent()

		s.receive(`{"type":"waiting","ref":"1"}`)

		if got := s.takeSent()[0].Wait; got != want {
			t.Errorf("with a patience of %v: got the wait %s, want %s", patience, got, want)
		}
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
			m := &readerModel{script: newWindowScript(t, 0), read: map[string]bool{}, sent: map[string]bool{}}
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
		m.receive(`{"type":"pong","ref":%q}`, next.Ref)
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
