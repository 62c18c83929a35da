package slots

import (
	"slices"
	"testing"
)

func TestAPoolGivesTheLowestNumbersThatAreNotDisabled(t *testing.T) {
	p := NewPool()
	held, _ := p.Take(2)
	p.Define(nil, []string{"1", "3"})
	p.Put(held)
	if got, _ := p.Take(3); got.String() != "0,2,4" || p.Parked() != 2 {
		t.Errorf("Take(3) = %v with %d parked, want 0,2,4 with 2 parked", got, p.Parked())
	}
}

func TestAPoolGivesTheNameThatWasIdleLongestAndNoHeldOne(t *testing.T) {
	p := NewPool()
	p.Define([]string{"a", "b", "c"}, nil)
	a, _ := p.Take(1)
	p.Take(1)
	p.Put(a)
	p.Define([]string{"new", "a", "b", "c"}, nil)
	var got []string
	for range 3 {
		_, names := p.Take(1)
		got = append(got, names...)
	}
	if want := []string{"new", "c", "a"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
