package overload

import (
	"fmt"
	"testing"
)

// The first user takes the whole limit. Each further user gets about 4/5 of what is left of the reserve of 1,000.
func TestEachGreedyUserLeavesRoomForLighterOnes(t *testing.T) {
	a := Allowance{Limit: 8000}
	for i, want := range []int{8000, 800, 160, 32, 6, 1, 1, 0} {
		if got := fill(&a, fmt.Sprint(i)); got != want {
			t.Errorf("user %d got %d, want %d", i, got, want)
		}
	}
	want := AllowanceStatus{Limit: 8000, Used: 9000, Heaviest: "0", HeaviestUsed: 8000}
	if got := a.Status(); got != want {
		t.Errorf("Status = %+v, want %+v", got, want)
	}
}

// fill charges user one unit at a time until q refuses, and returns how much the user got.
func fill(a *Allowance, user string) (got int) {
	for ; a.Admits(user, 1); got++ {
		a.Charge(user, 1)
	}
	return got
}

// Max cuts the reserve to 50. The first user still gets the whole limit, and the second 4/5 of the reserve.
func TestAShortReserveTakesNothingFromALoneUser(t *testing.T) {
	a := Allowance{Limit: 924, Max: 974}
	if heavy, light := fill(&a, "heavy"), fill(&a, "light"); heavy != 924 || light != 40 {
		t.Errorf("the first user got %d and the second %d, want 924 and 40", heavy, light)
	}
}

// The table maps what the culprit had at the freeze to what the culprit and then another user can add. At 0, they get
// 1/32 and 1/16 of the limit. At 4,000, the reserve ends at 4,500*9/8 = 5,062, and the other user gets 4/5 of 1,062.
func TestAFrozenAllowanceKeepsItsLastRoomFromTheCulprit(t *testing.T) {
	for had, want := range map[int][2]int{0: {250, 500}, 4000: {0, 849}, 9000: {0, 0}} {
		a := Allowance{Limit: 8000}
		a.Charge("heavy", had)
		a.Freeze("heavy")
		got := [2]int{fill(&a, "heavy"), fill(&a, "light")}
		a.Freeze("heavy")
		if got != want || a.Admits("light", 1) {
			t.Errorf("frozen at %d: %v more, want %v", had, got, want)
		}
		a.Freeze("light")
		if a.isCulprit("heavy") {
			t.Error("the first culprit is still blamed")
		}
		a.Freeze("")
		fill(&a, "heavy")
		if a.Used() < a.Limit {
			t.Errorf("%d are in use after the end of the freeze", a.Used())
		}
	}
}

func TestAChargeOfAPartCountsInTheWholeUntilItIsReleased(t *testing.T) {
	var whole, other Allowance
	part := PartOf(&whole)
	whole.Charge("anna", 1)
	c := part.Charge("anna", 10)
	c.Resize(20)
	if part.Used() != 20 || whole.UsedBy("anna") != 21 {
		t.Errorf("the part has %+v and the whole %+v, want 20 used in the part and 21 by anna in the whole",
			part.Status(), whole.Status())
	}
	Move(&c, &other)
	if part.Used() != 0 || whole.Used() != 1 || other.UsedBy("anna") != 20 {
		t.Errorf("after a move the part has %+v, the whole %+v and the other %+v, want 0, 1 and anna's 20 used",
			part.Status(), whole.Status(), other.Status())
	}
	c.Release()
	c.Resize(5)
	Move(&c, &whole)
	if whole.Used() != 1 || other.Used()+len(other.byUser)+len(part.byUser) != 0 {
		t.Errorf("after the release the whole has %+v, the other %+v with the users %v, and the part the users %v, "+
			"want 1 used in the whole and nothing else", whole.Status(), other.Status(), other.byUser, part.byUser)
	}
}
