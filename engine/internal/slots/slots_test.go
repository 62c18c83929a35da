package slots

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// numbers is a simple model of a set, with which the tests compare Slots.
type numbers map[int]bool

func numbersOf(list ...int) numbers {
	m := numbers{}
	for _, n := range list {
		m[n] = true
	}
	return m
}

func (m numbers) sorted() []int {
	var list []int
	for n := range m {
		list = append(list, n)
	}
	slices.Sort(list)
	return list
}

func (m numbers) where(keep func(n int) bool) []int {
	return slices.DeleteFunc(m.sorted(), func(n int) bool { return !keep(n) })
}

// slotsOf returns the set of the given slots, in any order, repeats allowed.
func slotsOf(numbers ...int) Slots {
	sorted := slices.Clone(numbers)
	slices.Sort(sorted)
	var s Slots
	for _, n := range sorted {
		s = s.appendSpan(Span{n, n})
	}
	return s
}

// checkedList returns the numbers in s. It fails the test unless the spans ascend, and neither touch nor overlap.
func checkedList(t *testing.T, s Slots) []int {
	t.Helper()
	for i, span := range s {
		if span.First < 0 || span.Last < span.First || i > 0 && span.First <= s[i-1].Last+1 {
			t.Errorf("%v is not in order", s)
		}
	}
	return slices.Collect(s.All())
}

// Each operation on two random sets must agree with the model. With only 20 numbers, spans often touch and overlap.
func TestSlotsDoAsASetOfNumbersDoes(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(rand.Uint64(), 2))
	draw := func() []int {
		list := make([]int, random.IntN(12))
		for i := range list {
			list[i] = random.IntN(20)
		}
		return list
	}
	for range 20_000 {
		leftList, rightList, n := draw(), draw(), random.IntN(22)
		s, u := slotsOf(leftList...), slotsOf(rightList...)
		leftModel, rightModel := numbersOf(leftList...), numbersOf(rightList...)
		sWas, uWas := s.String(), u.String()

		sets := []struct {
			what string
			got  Slots
			want []int
		}{
			{"itself", s, leftModel.sorted()},
			{"union", s.Union(u), numbersOf(append(leftModel.sorted(), rightList...)...).sorted()},
			{"minus", s.Minus(u), leftModel.where(func(n int) bool { return !rightModel[n] })},
			{"lowest", s.Lowest(n), leftModel.sorted()[:min(n, len(leftModel))]},
		}
		for _, c := range sets {
			if got := checkedList(t, c.got); !slices.Equal(got, c.want) {
				t.Errorf("%v and %v, %d: %s is %v; want %v", leftList, rightList, n, c.what, got, c.want)
			}
		}
		common := leftModel.where(func(n int) bool { return rightModel[n] })
		if got := s.Overlaps(u); got != (len(common) > 0) {
			t.Errorf("%v and %v: Overlaps = %v, want %v", leftList, rightList, got, len(common) > 0)
		}
		if s.Len() != len(leftModel) {
			t.Errorf("%v: length %d; want %d", leftList, s.Len(), len(leftModel))
		}
		if back, err := Parse(s.String()); err != nil || !slices.Equal(back, s) {
			t.Errorf("%v is written %q and read as %v, %v, want the same slots", leftList, s, back, err)
		}
		if s.String() != sWas || u.String() != uWas {
			t.Fatalf("%s and %s were changed to %s and %s", sWas, uWas, s, u)
		}
	}
}

func TestSlotsAreWrittenAsSpans(t *testing.T) {
	t.Parallel()
	for want, list := range map[string][]int{
		"":        {},
		"0":       {0},
		"7":       {7},
		"0-1":     {1, 0},
		"0-3,7":   {3, 2, 1, 0, 7, 7},
		"4,6,8-9": {9, 6, 8, 4},
	} {
		if got := slotsOf(list...).String(); got != want {
			t.Errorf("%v is written %q; want %q", list, got, want)
		}
	}
}

func TestTheWalkOverSlotsCanStop(t *testing.T) {
	t.Parallel()
	var seen []int
	for n := range slotsOf(1, 2, 3, 9).All() {
		seen = append(seen, n)
		if n == 2 {
			break
		}
	}
	if !slices.Equal(seen, []int{1, 2}) {
		t.Errorf("walked over %v, want [1 2]", seen)
	}
}

func TestWhatIsNotASetOfSlotsIsRefused(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		",", "1,", ",1", "a", "1-", "-1", "1-a", "3-2", "1--2", "1,1", "1,2",
		"0-3,4", "0-3,2", "5,1", " 1", "1 ", "1.5",
		"2147483647", "0-2147483647", "0-9223372036854775807,5", "9223372036854775808",
	} {
		if s, err := Parse(text); err == nil {
			t.Errorf("%q is read as %v, want an error", text, s)
		}
	}
}

func FuzzParseSlots(f *testing.F) {
	for _, text := range []string{
		"", "0", "0-3,7", "1,2", "2147483646", "0-9223372036854775807,5", "+1", "007", "3-3",
	} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, err := Parse(text)
		if err != nil {
			return
		}
		for i, span := range s {
			if span.First < 0 || span.Last < span.First || i > 0 && span.First <= s[i-1].Last+1 {
				t.Fatalf("%q is read as %v, want ascending spans that do not touch and are not negative", text, s)
			}
		}
		again, err := Parse(s.String())
		if err != nil || !slices.Equal(again, s) || s.Len() < len(s) {
			t.Fatalf("%q is read as %v, and that as %v, %v", text, s, again, err)
		}
	})
}
