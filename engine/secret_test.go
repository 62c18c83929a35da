package engine

import "testing"

func TestPlacesAndLeasesAreSignedAsInTheLastRelease(t *testing.T) {
	got := placeString("secret", 36, 72, "key", []Want{{Semaphore: "db"}, {Semaphore: "gpu"}}) + " " + leaseString("secret", "id")
	want := "10.20.ddjqj.1jkm03kx46q6jjch id.8g5rb86c7dg07k65r5aaepk3"
	if got != want {
		t.Errorf("the place and the lease are %q, want %q", got, want)
	}
}
