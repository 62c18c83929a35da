package engine

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/engine/testenv"
)

// Servers of two releases talk to each other during an upgrade. A leader that knows no rates would drop the field of
// an ordinary acquire, and grant without a limit. It must still understand every acquire that names no rate.
func TestTheFieldsOfRatesAndReceiptsBetweenServers(t *testing.T) {
	plain, rated := mutexRequest("sms", noWait), mutexRequest("sms", noWait)
	rated.Rate = &semaphore.Budget{Amount: 10, Per: time.Hour}
	for name, test := range map[string]struct {
		send       func(*sender)
		wantFields []string
	}{
		"an acquire": {func(s *sender) { s.command(command{N: 1, Acquire: &plain}) }, []string{"acquire", "n"}},
		"an acquire with a rate": {
			func(s *sender) { s.command(command{N: 1, Acquire: &rated}) }, []string{"acquire_rated", "n"},
		},
		"an acquire with a rate that asks for a receipt": {
			func(s *sender) { s.command(command{N: 1, Acquire: &rated, Receipt: true}) },
			[]string{"acquire_rated", "n", "receipt"},
		},
		"a receipt": {func(s *sender) { s.answer([]answer{{N: 1, Receipt: true}}) }, []string{"n", "receipt"}},
	} {
		t.Run(name, func(t *testing.T) {
			near, far := newPipes()
			s := newSender(near)
			defer s.close()

			test.send(s)

			var message []map[string]json.RawMessage
			testenv.NoError(t, json.Unmarshal(testenv.Receive(t, "the message", far.in), &message))
			delete(message[0], "clock")
			if got := slices.Sorted(maps.Keys(message[0])); !slices.Equal(got, test.wantFields) {
				t.Errorf("got the fields %q, want %q", got, test.wantFields)
			}
		})
	}
}
