package election

import (
	"testing"
	"time"
)

func TestAFirstChallengeComesAfterFourSecondsAndASecondAfterTwo(t *testing.T) {
	const ms = time.Millisecond
	for _, test := range []struct {
		hasChallenged bool
		jitter        float64
		due           time.Duration
	}{
		{false, 0, 4000 * ms},
		{false, 1, 4500 * ms},
		{true, 0, 2000 * ms},
		{true, 1, 2500 * ms},
	} {
		for age, want := range map[time.Duration]Reason{test.due - ms: Wait, test.due: LeaderUnreachable} {
			n := Node{
				Up: true, Intact: true, Last: newer, Vote: Vote{newer.Term, "leader"}, NamesLeader: true,
				LeaderSolo: true, LeaderAge: age,
			}
			s := Snapshot{
				ID: "self", Nodes: []Node{n, n, n}, Newest: newer, Jitter: test.jitter, SinceCampaign: time.Hour,
				Leader: "leader", MayChallenge: true, HasChallenged: test.hasChallenged,
			}
			if got := ShouldCampaign(s); got != want {
				t.Errorf("%+v, with a leader that is alone for %v: got %q, want %q", test, age, got, want)
			}
		}
	}
}
