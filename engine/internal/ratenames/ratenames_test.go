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
