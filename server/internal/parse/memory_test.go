package parse

import (
	"errors"
	"fmt"
	"testing"
)

func TestAnAliasFindsWhatHasBeenDecodedBefore(t *testing.T) {
	const text = `a: &a {x: [1]}
b: {y: &y [2]}
c: {<<: *a, z: *y}
d: *a
---
e: *a`
	var got map[string]map[string][]int

	_, err := YAML([]byte(text), &got)

	want := "map[a:map[x:[1]] b:map[y:[2]] c:map[x:[1] z:[2]] d:map[x:[1]] e:map[x:[1]]]"
	if err != nil || fmt.Sprint(got) != want {
		t.Errorf("got %v and the error %v, want %s", got, err, want)
	}
}

// The decoder calls CheckMemory several times. The first round fails the first call, the second round the second, and
// so on, until a round ends before its call. There must be at least five calls.
func TestALackOfMemoryAtAnyStepIsTheOnlyError(t *testing.T) {
	full := errors.New("full")
	for failAt := 1; ; failAt++ {
		calls := 0
		check := func(int) error {
			calls++
			if calls == failAt {
				return full
			}
			return nil
		}
		_, err := YAMLWith([]byte("a: [1, 2]\n---\nb: [3]"), new(map[string][]int), Options{CheckMemory: check})
		if calls < failAt && failAt > 5 {
			return
		}
		if fmt.Sprint(err) != "full" {
			t.Fatalf("check %d: got the error %v, want full", failAt, err)
		}
	}
}
