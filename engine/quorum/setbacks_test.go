package quorum

import (
	"testing"
	"time"
)

// A poll of another node can take 2 s, and shows the old silence until then. A replica that stopped sitting out earlier
// could depose the new leader. TestAServerThatSatOutDoesNotDeposeTheNewLeader meets that case only with a short random
// election timeout, so this test checks the rule itself.
func TestAReplicaSitsOutUntilAllItsPollsCanHaveSeenTheNewLeader(t *testing.T) {
	for ledFor, want := range map[time.Duration]bool{0: true, 2 * time.Second: true, 3 * time.Second: false} {
		r := &Replica{cfg: Config{ID: "slow"}, setbacks: setbacks{wastedTime: wastedTimeMax}}
		now := time.Now()
		l := &link{r: r, leaderSince: now.Add(-ledFor), polledAt: now}

		l.forgetSetbacks(Record{Promised: Promise{Term: 2, Replica: "healthy"}, Last: Last{Term: 2, Number: 1}})

		if got := r.setbacks.wastedTime > 0; got != want {
			t.Errorf("another replica has led for %v: got sitting out = %v, want %v", ledFor, got, want)
		}
	}
}
