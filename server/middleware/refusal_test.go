package middleware

import (
	"net/http"
	"testing"
	"unicode"

	"github.com/permitd/permitd/engine/semaphore"
	"github.com/permitd/permitd/server/client"
)

// The middleware passes the detail of permitd's refusal on to end users. It leaves out commands, and the limit of
// 1000000 that a semaphore with only a rate has.
func TestCallersAreNotToldTheCommandsOfOperators(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ detail, want string }{
		"a command": {
			detail: "db is full; it is paused; `permitd resume` ends a pause",
			want:   "db is full; it is paused",
		},
		"no command": {
			detail: "db is full; wait that long",
			want:   "db is full; wait that long",
		},
		"the limit of a rate": {
			detail: "0 of 1000000 permits of db are in use, 2 requests wait; it is paused",
			want:   "db grants nothing now; it is paused",
		},
	} {
		problem := &client.Problem{Status: http.StatusLocked, Kind: "no_permit", Detail: test.detail}

		got, _ := new(Limiter).refusalFor(nil, problem)

		if got.detail != test.want {
			t.Errorf("%s: got %q, want %q", name, got.detail, test.want)
		}
	}
}

func TestControlCharactersAreThoseThatTheServerRefuses(t *testing.T) {
	t.Parallel()
	for r := range rune(unicode.MaxRune + 1) {
		if isControl(r) != semaphore.IsControl(r) {
			t.Errorf("isControl(%U) is %v, want %v as in the engine", r, isControl(r), semaphore.IsControl(r))
		}
	}
}
