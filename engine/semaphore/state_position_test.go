package semaphore

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/testenv"
)

// A waiter is sent its position, which is the number of waiters ahead. To save messages, it gets an update only when
// that has moved by a tenth, and at most once a second. A scriptRunner (script_test.go) is a State with a clock. Its do
// runs lines of a script, and its grantedBy also returns the IDs that they grant.

// visitor is a waiter as its caller knows it.
type visitor struct {
	Acquire
	// rank is the arrival, less the head start of the priority.
	rank  time.Duration
	away  bool
	heard Waiting
}

// waitingRoom is a model of the queues: one sorted list, which it builds from its own calls and from the grants.
type waitingRoom struct {
	*scriptRunner
	t        *testing.T
	visitors []*visitor
	holders  []string
	joined   int
	messages int
}

func newWaitingRoom(t *testing.T, definitions ...string) *waitingRoom {
	room := &waitingRoom{scriptRunner: newScriptRunner(), t: t}
	room.do(t, definitions...)
	return room
}

// join adds a request for one permit of each semaphore. The requests get the IDs 1, 2 and so on.
func (room *waitingRoom) join(tenant string, priority int, semaphores ...string) {
	room.joined++
	room.passTime(time.Microsecond)
	v := &visitor{rank: room.now - time.Duration(priority)*PriorityStep}
	// Arrival keeps the request's place when it is sent again. Told: Never says that its caller has waited ever since.
	v.Acquire = Acquire{
		ID: fmt.Sprint(room.joined), Wait: time.Hour, TTL: time.Hour, Priority: priority,
		Arrival: room.now, Told: Never,
		Attributes: map[string]string{"tenant": tenant},
	}
	for _, name := range semaphores {
		v.Wants = append(v.Wants, Want{Semaphore: name, Permits: 1})
	}
	i, _ := slices.BinarySearchFunc(room.visitors, v, func(a, b *visitor) int { return cmp.Compare(a.rank, b.rank) })
	room.visitors = slices.Insert(room.visitors, i, v)
	room.ask(v)
}

func (room *waitingRoom) ask(v *visitor) {
	v.away = false
	room.Acquire(room.now, v.Acquire)
	room.handleEvents()
}

func (room *waitingRoom) handleEvents() {
	changes, events := room.Take()
	applyChanges(room.records, changes)
	for _, e := range events {
		i := slices.IndexFunc(room.visitors, func(v *visitor) bool { return v.ID == e.ID })
		switch {
		case e.Waiting != nil:
			room.visitors[i].heard = *e.Waiting
			room.messages++
		case e.Granted != nil:
			room.visitors = slices.Delete(room.visitors, i, i+1)
			room.holders = append(room.holders, e.ID)
		case e.Failed != nil, e.Refused != nil:
			room.t.Fatalf("request %s %s, want it to wait or be granted", e.ID, describeEvent(e))
		}
	}
}

func (room *waitingRoom) passTime(d time.Duration) {
	for end := room.now + d; room.now < end; {
		room.now = min(end, max(room.now, room.Next()))
		room.Expire(room.now)
		room.handleEvents()
	}
}

func (room *waitingRoom) releaseOldest() {
	if len(room.holders) == 0 {
		return
	}
	if _, err := room.ReleaseWith(room.now, Ref{ID: room.holders[0]}, 0, Usage{}); err != nil {
		room.t.Fatal(err)
	}
	room.holders = room.holders[1:]
	room.handleEvents()
}

// restart has the waiters come back to a new leader, the last one first.
func (room *waitingRoom) restart() {
	room.State = nextLeader(room.t, room.State, room.now, room.records)
	room.passTime(time.Millisecond)
	for _, v := range slices.Backward(slices.Clone(room.visitors)) {
		room.ask(v)
	}
}

// checkPositions waits for the next update, and then compares what each waiter heard last with its place in the list.
func (room *waitingRoom) checkPositions() {
	room.t.Helper()
	room.passTime(1100 * time.Millisecond)
	isClose := func(heard, actual int) bool { return heard == actual || 9*heard < 10*actual && 10*actual < 11*heard }
	ofAll := map[string]int{}
	ofTenant := map[[2]string]int{}
	for _, v := range room.visitors {
		if v.away {
			continue
		}
		tenant := v.Attributes["tenant"]
		at := room.requests.ids[v.ID].blockedAt().name
		ahead := ofTenant[[2]string{at, tenant}]
		if !isClose(v.heard.Ahead, ahead) || !isClose(v.heard.AheadTotal, ofAll[at]) {
			room.t.Fatalf("request %s at %s: got %d ahead and %d in total, want %d and %d",
				v.ID, at, v.heard.Ahead, v.heard.AheadTotal, ahead, ofAll[at])
		}
		for _, want := range v.Wants {
			ofAll[want.Semaphore]++
			ofTenant[[2]string{want.Semaphore, tenant}]++
		}
	}
}

func TestWaitersThatComeBackInReverseOrderHearTheirPlaces(t *testing.T) {
	t.Parallel()
	room := newWaitingRoom(t, "put game limit=1")
	for range 6 {
		room.join("", 0 /* priority */, "game")
	}
	room.restart()
	room.passTime(time.Second)
	var got []int
	for _, v := range room.visitors {
		got = append(got, v.heard.Ahead)
	}
	if want := []int{0, 1, 2, 3, 4}; !slices.Equal(got, want) {
		t.Errorf("got the places %v, want %v", got, want)
	}
}

func TestTenantsThatComeBackAreServedInTheOrderThatTheyWereTold(t *testing.T) {
	t.Parallel()
	for name, interrupt := range map[string]func(*waitingRoom){
		"a restart": (*waitingRoom).restart,
		"a reconnect": func(room *waitingRoom) {
			room.Away(room.now, room.visitors[0].ID)
			room.ask(room.visitors[0])
		},
	} {
		room := newWaitingRoom(t, "put game limit=1 share_by=tenant share_max=1")
		for i := range 6 {
			room.join(fmt.Sprint(i), 0 /* priority */, "game")
		}
		interrupt(room)
		var got []string
		for range 5 {
			room.checkPositions()
			room.releaseOldest()
			got = append(got, room.holders...)
		}
		if want := []string{"2", "3", "4", "5", "6"}; !slices.Equal(got, want) {
			t.Errorf("after %s: got the grants %v, want %v", name, got, want)
		}
	}
}

// acme has had its turn with a1. Its request a2 claims an arrival before all others, but beta must be next.
func TestAnOldPlaceGivesATenantNoSecondTurn(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put game limit=1 share_by=tenant", "first: acquire game",
		"a1: acquire game tenant=acme wait=1h", "b: acquire game tenant=beta wait=1h")
	// The clock starts at one minute, so arrival=1s is earlier than every real arrival.
	got := w.grantedBy(t, "after 1s", "release first", "a2: acquire game tenant=acme wait=1h arrival=1s", "release a1")
	if want := []string{"a1", "b"}; !slices.Equal(got, want) {
		t.Errorf("got the grants %v, want %v", got, want)
	}
}

// The state forgets acme's last turn once acme neither holds nor waits. Even so, the early arrival that a2 claims must
// not put it before gamma.
func TestTenantsThatReuseOldPlacesStarveNobody(t *testing.T) {
	t.Parallel()
	w := newScriptRunner()
	w.do(t, "put game limit=1 share_by=tenant", "first: acquire game",
		"a1: acquire game tenant=acme wait=1h", "b1: acquire game tenant=beta wait=1h",
		"c: acquire game tenant=gamma wait=1h")
	// When a2 comes, a1 is released and b1 holds. The clock starts at one minute, so arrival=1s is earlier than c's.
	got := w.grantedBy(t, "after 1s", "release first", "release a1",
		"a2: acquire game tenant=acme wait=1h arrival=1s", "release b1")
	if want := []string{"a1", "b1", "c"}; !slices.Equal(got, want) {
		t.Errorf("got the grants %v, want %v", got, want)
	}
}

// The waiters return to a new leader in reverse order, so each one moves all that returned before it.
func TestALongQueueIsNotToldOfEachStepOfItsReturn(t *testing.T) {
	t.Parallel()
	// Positions are updated in slices of itemsPerSlice waiters. A longer queue gets no update while its waiters return.
	const waiters = 6 * itemsPerSlice
	room := newWaitingRoom(t, "put game limit=1")
	for range 1 + waiters {
		room.join("", 0 /* priority */, "game")
	}
	// A new leader awaits only requests that have waited for ReturnMax (4 s). Twice that time is safely enough.
	room.passTime(2 * ReturnMax)
	room.State = nextLeader(t, room.State, room.now, room.records)
	room.messages = 0
	for _, v := range slices.Backward(room.visitors) {
		room.passTime(2 * time.Millisecond)
		room.ask(v)
	}
	room.checkPositions()
	// The extra itemsPerSlice allows for an update while the queue was still short.
	if want := 2*waiters + itemsPerSlice; room.messages > want {
		t.Errorf("got %d messages, want at most %d: an answer and about one correction for each waiter",
			room.messages, want)
	}
}

func TestEveryWaiterKnowsItsPlaceWithinATenth(t *testing.T) {
	t.Parallel()
	testenv.Long(t)
	const byTenant = "put game limit=5 share_by=tenant share_max=1"
	game := [][]string{{"game"}}
	for name, scene := range map[string]struct {
		definitions      []string
		wants            [][]string
		tenants, waiters int
	}{
		"one queue":         {[]string{"put game limit=2"}, game, 1, 10},
		"few tenants":       {[]string{byTenant}, game, 3, 20},
		"a tenant for each": {[]string{"template * limit=5 share_by=tenant share_max=1"}, game, 1_000_000, 20},
		// An update of positions handles itemsPerSlice waiters at a time, so this queue takes three slices.
		"several slices":     {[]string{byTenant}, game, 40, 2*itemsPerSlice + 50},
		"several semaphores": {[]string{"put a limit=1", "put b limit=2"}, [][]string{{"a"}, {"b"}, {"a", "b"}}, 1, 10},
	} {
		for seed := range uint64(5) {
			t.Run(fmt.Sprintf("%s/seed=%d", name, seed), func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 0))
				room := newWaitingRoom(t, scene.definitions...)
				for range 200 {
					for len(room.visitors) < scene.waiters {
						tenant, priority := fmt.Sprint(random.IntN(scene.tenants)), random.IntN(3)
						room.join(tenant, priority, scene.wants[random.IntN(len(scene.wants))]...)
					}
					room.checkPositions()
					room.disturb(random)
					room.checkPositions()
				}
			})
		}
	}
}

// disturb does one random thing that may move waiters.
func (room *waitingRoom) disturb(random *rand.Rand) {
	i := random.IntN(len(room.visitors))
	v := room.visitors[i]
	switch draw := random.IntN(50); {
	case draw == 0:
		room.restart()
	case draw < 10:
		room.visitors = slices.Delete(room.visitors, i, i+1)
		room.Cancel(room.now, v.ID, false /* keepPlace */)
	case draw < 20:
		v.away = true
		room.Away(room.now, v.ID)
		room.checkPositions()
		room.ask(v)
	default:
		room.releaseOldest()
	}
}

func TestGrantsAndArrivalsDoNotWalkTheQueue(t *testing.T) {
	t.Parallel()
	room := newWaitingRoom(t, "put game limit=1 share_by=tenant")
	for i := range 1000 {
		room.join(fmt.Sprint(i), 0 /* priority */, "game")
	}
	game, _ := room.catalog.semaphores.Get("game")
	// A pass is a walk of the queue that sends new positions. None may be due, and none may have run.
	if got := game.nextPositionUpdate(); got != Never || game.positionsSentAt != 0 {
		t.Errorf("got passes at %v and %v, want none for waiters that join at the end", game.positionsSentAt, got)
	}
	room.messages = 0
	for range 10 {
		room.releaseOldest()
	}
	room.checkPositions()
	// The first grant moves the first 10 waiters by a tenth or more, and all ten grants do that to another 90. That
	// makes about 100 messages, and 110 leaves a margin. Telling every waiter even once would take about 1,000.
	if room.messages > 110 {
		t.Errorf("got %d messages for ten grants, want at most 110", room.messages)
	}
}
