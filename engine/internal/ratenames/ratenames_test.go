package ratenames

import (
	"fmt"
	"testing"
)

func TestTheMemoryOfForgottenNamesIsBounded(t *testing.T) {
	var names recentNames
	for i := range 1000 {
		names.add(fmt.Sprint(i), 100)
	}
	for i := range 1000 {
		if got, want := names.has(fmt.Sprint(i)), i >= 800; got != want {
			t.Errorf("%d is remembered: got %t, want %t", i, got, want)
		}
	}
}

// anna makes one call at each of two visits, and her name leaves after each. The second visit makes her a regular.
func TestAVisitorWhoReturnsOutlastsAFlood(t *testing.T) {
	var room Room
	room.Remember("login/anna", false /* isRegular */, 100)
	room.Remember("login/anna", false /* isRegular */, 100)
	for i := range 1000 {
		room.Remember(fmt.Sprint("login/", i), false /* isRegular */, 100)
	}
	if !room.Remembers("login/anna") {
		t.Error("login/anna is forgotten after a flood of one-time visitors, want it remembered")
	}
}
