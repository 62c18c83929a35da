package semaphore

import (
	"strings"
	"testing"
)

// A 0.21 leader lets the call b take a lease over, and then lets the call a attach it again. The server of b has no
// answer, and resends its acquire to the next leader. A grant would leave both calls with the lease.
func TestAResentAcquireIsRefusedAfterAnAttachUnderAnOlderLeader(t *testing.T) {
	w := newScriptRunner()
	w.do(t, "a: acquire db limit=1 key=k call=a#1", "b: acquire db limit=1 key=k call=b#1")
	r := w.requests["a"]
	r.displacedCalls = nil // These three lines leave the record as the attach of a 0.21 leader does.
	w.setCall(r, Call{ID: "a", Attempt: 2})
	w.move(r, true /* kept */)
	w.do(t, "new leader")

	got := w.do(t, "b: acquire db limit=1 key=k call=b#1")

	if want := "b < superseded"; !strings.HasPrefix(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
