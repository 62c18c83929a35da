package engine

import "testing"

// During an upgrade, servers of two releases check each other's signed strings, so their form must not change.
func TestPlacesAndLeasesAreSignedAsInTheLastRelease(t *testing.T) {
	const arrival, issued = 36, 72 // In base 36, these times are 10 and 20.
	place := placeString("secret", arrival, issued, "key", []Want{{Semaphore: "db"}, {Semaphore: "gpu"}})
	got := place + " " + leaseString("secret", "id")
	want := "10.20.ddjqj.1jkm03kx46q6jjch id.8g5rb86c7dg07k65r5aaepk3"
	if got != want {
		t.Errorf("the place and the lease are %q, want %q", got, want)
	}
}
