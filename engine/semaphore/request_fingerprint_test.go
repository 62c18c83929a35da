package semaphore

import (
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"testing"
	"time"
)

// Fingerprints are stored, and the servers of one cluster may be built with different versions of Go. Each text here is
// what encoding/json of Go 1.26 makes of its request, as format 2 hashed it. Go 1.27 writes invalid bytes differently.
func TestFingerprintsAreThoseOfFormat2(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		request Acquire
		text    string
	}{
		"plain": {
			Acquire{Wants: []Want{{Semaphore: "db", Permits: 1}}},
			`{"id":"","wants":[{"semaphore":"db","permits":1}]}`,
		},
		"with options": {
			Acquire{Wants: []Want{{Semaphore: "db"}}, AllFree: true, TTL: Never, Priority: -3, Limit: 7},
			`{"id":"","wants":[{"semaphore":"db","permits":0}],"all_free":true,` +
				`"ttl":9223372036854775807,"priority":-3,"limit":7}`,
		},
		"with unusual text": {
			Acquire{
				Wants: []Want{{Semaphore: "ü🙂", Permits: 1}, {Semaphore: `a"<\&>`, Permits: 2}},
				Attributes: map[string]string{
					"controls": "\x00\b\f\n\r\t\x1f\u2028\u2029",
					"empty":    "",
					"invalid":  "\xff\xe2\x82",
					"literal":  "\x7f\ufffd\U0001FAE9",
				},
			},
			`{"id":"","wants":[{"semaphore":"a\"\u003c\\\u0026\u003e","permits":2},{"semaphore":"ü🙂","permits":1}],` +
				`"attributes":{"controls":"\u0000\b\f\n\r\t\u001f\u2028\u2029","empty":"",` +
				`"invalid":"\ufffd\ufffd\ufffd","literal":"` + "\x7f\ufffd\U0001FAE9" + `"}}`,
		},
	} {
		hash := fnv.New64a()
		_, _ = hash.Write([]byte(c.text + "\n"))
		want := hash.Sum64() &^ 1 // The lowest bit marks a request that a policy has weighed.

		if got := c.request.fingerprint(false /* weighed */); got != want {
			t.Errorf("%s: got the fingerprint %x, want %x", name, got, want)
		}
	}
}

// Each retry is given the fingerprint of the first request, as in a collision.
func TestARetryWithTheSameFingerprintMustNameTheSameSemaphores(t *testing.T) {
	t.Parallel()
	call := func(id int, key, names string) Acquire {
		a := Acquire{ID: fmt.Sprintf("%016d", id), Key: key, Wait: time.Minute}
		for name := range strings.FieldsSeq(names) {
			a.Wants = append(a.Wants, Want{Semaphore: name, Permits: 1})
		}
		return a
	}
	for names, wantReused := range map[string]bool{"a b": false, "b a": false, "a": true, "a c": true, "a b c": true} {
		s := New(100)
		for _, name := range []string{"a", "b", "c"} {
			if _, _, err := s.Put(0, time.Time{}, name, Definition{Limit: 1}, Condition{}, "ops"); err != nil {
				t.Fatal(err)
			}
		}
		for i, requestKey := range []string{"holds", "waits"} {
			s.Acquire(0, call(i, requestKey, "a b"))
			retry := call(10+i, requestKey, names)
			s.requests.keys[key{retry.Holder.qualifiedUser(), requestKey}].fingerprint = retry.fingerprint(false)

			s.Acquire(0, retry)

			_, events := s.Take()
			reused := slices.ContainsFunc(events, func(e Event) bool {
				return e.ID == retry.ID && e.Failed != nil && e.Failed.Kind == ErrKeyReused.Kind
			})
			if reused != wantReused {
				t.Errorf("%q retries a request that %s: got key_reused %t, want %t", names, requestKey, reused, wantReused)
			}
		}
	}
}
