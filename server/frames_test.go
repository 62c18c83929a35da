package server

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/permitd/permitd/engine"
)

func TestTheFastEncoderWritesWhatTheStandardOneDoes(t *testing.T) {
	t.Parallel()
	l := engine.Lease{Secret: "a.b", Validity: time.Second}
	l.Holder.Name, l.Policy.Name = "<Zoë \"\u2028\xff", "weights"
	l.Permits = []engine.Permits{{Semaphore: "db", Weight: 2, SlotNames: []string{"a", "b"}, Cost: map[string]int64{"b": 0, "a": 1 << 53}}}
	for _, m := range []any{
		grantedMessage{},
		releasedMessage{},
		waitingMessage{},
		renewedMessage{},
		grantedMessage{Type: "granted", Ref: "\n", lease: leaseOf(&l)},
		renewedOf("expiring", "1", "a", &l),
		waitingMessage{Ahead: 2, Paused: true, estimate: estimate{MostMS: 3}, obstacle: obstacle{Share: "<a>", ShareMax: 1}},
	} {
		want, _ := json.Marshal(m)
		if got, err := new(messageBuffer).encode(m); err != nil || string(got) != string(want) {
			t.Errorf("%v\n%s\n%s", err, got, want)
		}
	}
}

func TestTheOrderOfFieldsDoesNotMatter(t *testing.T) {
	t.Parallel()
	w := serve(t).open()
	w.send(`{"ref":"acquire","type":"ping"}`)
	w.expect("pong")
	w.send(`{"semaphore":"release","limit":1,"ref":"1","type":"acquire"}`)
	w.send(`{"ref":"release","type":"renew","lease":"%s"}`, w.expect("granted")["lease"])
	w.expect("renewed")
}
