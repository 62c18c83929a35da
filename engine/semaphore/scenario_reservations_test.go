package semaphore

import (
	"fmt"
	"testing"
)

// In each case, the request "last" wants what is free, but may have to leave it to an earlier waiter.
func TestWhatIsReserved(t *testing.T) {
	t.Parallel()
	const (
		seats       = "put cpu limit=99; put seats limit=%d"
		lockAndAPI  = "put lock limit=1 ttl=1h; put api rate=99/1s ttl=1h; call: acquire api; job: acquire lock\n"
		tenants     = "put gpu limit=4 share_by=tenant; holder: acquire gpu=2 tenant=gamma\n"
		refilledAPI = "put lock limit=1; put api limit=1 rate=1/1s; call: acquire api; after 1s\n"
		// Acme's requests one and two have timed out together, and so saved the same turn.
		twoOfAcme = `
			one-0: acquire gpu=3 tenant=acme cost=40 key=one wait=1s
			two-0: acquire gpu=3 tenant=acme cost=40 key=two wait=1s; after 1s
		`
		one   = "one: acquire gpu=3 tenant=acme cost=40 key=one\n"
		two   = "two: acquire gpu=3 tenant=acme cost=40 key=two\n"
		quota = "put api share_by=tenant quota=100/hour; spent: consume api tenant=beta cost=40\n"
	)
	allSeatsHeld := func(n int) string {
		return fmt.Sprintf(seats, n) + repeated(n, "holder", "acquire seats cpu") +
			fmt.Sprintf("waiter: acquire seats cpu wait=1m; last: acquire cpu=%d wait=1m", 99-n)
	}
	for name, c := range map[string]struct {
		script string
		// want is the waiter for which "last" has to wait, or "" if "last" is granted.
		want string
	}{
		"a waiter inherits from 16 leases": {allSeatsHeld(16), ""},
		"17 leases are too many to scan":   {allSeatsHeld(17), "waiter"},

		"serving the queue does not restart the wait for permits": {lockAndAPI + `
			both: acquire lock api wait=1h; after 19s; put lock limit=1 ttl=2h; after 1s
			release call backoff=10s; release job; last: acquire lock wait=1m`, "both"},
		"the wait for reserved permits counts": {`
			put lock limit=1; put api rate=99/1s; put other limit=1; call: acquire api; stuck: acquire other
			older: acquire other lock wait=1h; both: acquire lock api wait=1h; after 20s
			release call backoff=10s; cancel older; last: acquire lock wait=1m`, "both"},
		"a kept place keeps its permits through a short backoff": {lockAndAPI + `
			first: acquire lock api key=k wait=1s; after 1s; both: acquire lock api key=k wait=20s; after 19s
			release call backoff=10s; release job; after 1s; last: acquire lock wait=1m`, "both"},
		"a kept place does not keep them through a long backoff": {lockAndAPI + `
			first: acquire lock api key=k wait=1s; after 1s; both: acquire lock api key=k wait=20s; after 19s
			release call backoff=11s; release job; after 1s; last: acquire lock wait=1m`, ""},
		"a turn that is lost to a backoff makes no reservation firm": {`
			put lock limit=1; put api limit=9 rate=10/1s; call: acquire api cost=0; job: acquire lock
			both: acquire lock api cost=8 wait=1h; next: acquire lock wait=1h
			release call backoff=1s; release job; after 1s; last: acquire api cost=8 wait=1m`, ""},
		"a turn that is lost to a drained budget does": {`
			put lock limit=1; put api rate=10/10s; job: acquire lock
			both: acquire lock api cost=8 wait=1h; next: acquire lock wait=1h; drain: consume api cost=10
			release job; after 10s; last: acquire api cost=8 wait=1m`, "both"},
		"permits are reserved from the end of a refill": {
			refilledAPI + "both: acquire api lock wait=1m; last: acquire lock wait=1m", "both",
		},
		"also between two calls": {
			refilledAPI + timesOutTwice("both", "api lock") + "last: acquire lock wait=1m", "both",
		},
		"each further rate is reserved in time": {`
			put slow rate=1/1m; put fast rate=1/10s; put lock limit=1; spent: consume slow
			all: acquire slow fast lock wait=2m; after 51s; last: acquire fast wait=1m`, "all"},

		"a tenant reserves between its calls": {
			tenants + timesOutTwice("acme", "gpu=3 tenant=acme") + "last: acquire gpu tenant=beta wait=1m", "acme",
		},
		"a pause ends that reservation": {tenants + timesOutTwice("acme", "gpu=3 tenant=acme") + `
			put gpu limit=4 share_by=tenant paused; put gpu limit=4 share_by=tenant
			last: acquire gpu tenant=beta wait=1m`, ""},
		"another change of the definition does not": {tenants + timesOutTwice("acme", "gpu=3 tenant=acme") + `
			put gpu limit=4 share_by=tenant ttl=1h; last: acquire gpu tenant=beta wait=1m`, "acme"},
		"a pause ends the reservations of all kept places": {lockAndAPI + "put gpu limit=1" +
			timesOutTwice("one", "lock api") + timesOutTwice("two", "lock gpu") + `
			put lock limit=1 paused; last: acquire gpu wait=1m`, ""},
		"a caller that hangs up reserves nothing": {tenants + timesOutTwice("acme", "gpu=3 tenant=acme") + `
			again: acquire gpu=3 tenant=acme key=acme wait=1m; cancel again keep
			last: acquire gpu tenant=beta wait=1m`, ""},
		"nor does a tenant whose turn has not come": {tenants + "first: acquire gpu=4 tenant=delta wait=1m" +
			timesOutTwice("acme", "gpu=3 tenant=acme") + "cancel first; last: acquire gpu tenant=beta wait=1m", ""},

		"an earlier turn takes a reservation over, whatever the priority": {tenants + `
			beta-0: acquire gpu=3 tenant=beta key=beta wait=1s; after 1s` +
			timesOutTwice("acme", "gpu=3 tenant=acme priority=3") + `
			beta: acquire gpu=3 tenant=beta key=beta; again: acquire gpu=3 tenant=acme priority=3 key=acme
			last: acquire gpu tenant=delta wait=1m`, "beta"},
		"in the same turn, the older request takes it over": {
			tenants + twoOfAcme + two + one + "last: acquire gpu tenant=beta wait=1m", "one",
		},
		"the younger one does not": {
			tenants + twoOfAcme + one + two + "cancel one; last: acquire gpu tenant=beta wait=1m", "",
		},
		"but it reserves its tenant's own budget": {tenants + "put gpu limit=4 share_by=tenant share_quota=100/day;" +
			"spent: consume gpu tenant=acme cost=10" + twoOfAcme + one + two +
			"cancel one; last: acquire gpu tenant=acme cost=70 wait=1m", "two"},

		"a caller that stands aside reserves a quota that is reset within 15 s": {quota + `
			first: acquire api tenant=acme cost=70 key=k wait=1s; after 1s
			acme: acquire api tenant=acme cost=70 key=k wait=58m44s; after 58m44s
			last: acquire api tenant=beta cost=1 wait=1m`, "acme"},
		"but not one that is reset in 16 s": {quota + `
			first: acquire api tenant=acme cost=70 key=k wait=1s; after 1s
			acme: acquire api tenant=acme cost=70 key=k wait=58m43s; after 58m43s
			last: acquire api tenant=beta cost=1 wait=1m`, ""},
	} {
		t.Run(name, func(t *testing.T) {
			w := scenario(t, c.script)

			last, _ := w.Waiter(w.now, "last")
			_, granted := w.HeldLease("last")

			if last.ReservedFor != c.want || granted != (c.want == "") {
				t.Errorf("got a reservation for %q and granted=%t, want one for %q",
					last.ReservedFor, granted, c.want)
			}
		})
	}
}

// The waiter wants three GPUs, and will inherit two.
func TestAWaiterIsToldHowManyPermitsItMustLeave(t *testing.T) {
	t.Parallel()
	w := scenario(t, `
		put gpu limit=4; put licence limit=1; holder: acquire gpu=2 licence
		waiter: acquire licence gpu=3 wait=1m; last: acquire gpu=2 wait=1m`)

	if got := w.mustWait(t, "last").ReservedPermits; got != 1 {
		t.Errorf("got %d reserved permits, want 1", got)
	}
}

// If the calls left one by one, the small requests would get the permits for which the large one had waited.
func TestCallsThatAreAwayTogetherGetNoPermits(t *testing.T) {
	t.Parallel()
	w := scenario(t, `
		put db limit=3; holder: acquire db
		large: acquire db=3 wait=1m; small: acquire db wait=1m; present: acquire db wait=1m`)

	w.AwayAll(w.now, []string{"holder", "unknown", "large", "small"})

	for id, want := range map[string]bool{"holder": true, "large": false, "small": false, "present": true} {
		if _, got := w.HeldLease(id); got != want {
			t.Errorf("%s holds a lease: got %t, want %t", id, got, want)
		}
	}
}
