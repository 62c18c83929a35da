package semaphore

import (
	"hash/fnv"
	"testing"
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
