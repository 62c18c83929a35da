package parse

import (
	"errors"
	"fmt"
	"testing"
)

func TestAnAliasFindsWhatHasBeenDecodedBefore(t *testing.T) {
	var got map[string]map[string][]int
	_, err := YAML([]byte("a: &a {x: [1]}\nb: {y: &y [2]}\nc: {<<: *a, z: *y}\nd: *a\n---\ne: *a"), &got)
	want := "map[a:map[x:[1]] b:map[y:[2]] c:map[x:[1] z:[2]] d:map[x:[1]] e:map[x:[1]]]"
	if err != nil || fmt.Sprint(got) != want {
		t.Errorf("got %v and the error %v, want %s", got, err, want)
	}
}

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
